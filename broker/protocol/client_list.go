package protocol

import (
	"context"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/security/quota"
)

// Clients returns the clients that are connected, were so recently or have failed to authenticate, ordered by name.
func (s *Server) Clients() []adminv1.Client {
	now := time.Now()
	byKey := s.clients.list(now)
	s.logins.addTo(byKey, now)
	quotas := s.broker.Image().Quotas
	all := make([]adminv1.Client, 0, len(byKey))
	for key, c := range byKey {
		c.Activity.Quotas = findQuotas(quotas, key)
		all = append(all, *c)
	}
	slices.SortFunc(all, func(a, b adminv1.Client) int { return strings.Compare(a.Name(), b.Name()) })
	return all
}

// findQuotas returns the quotas that apply to a client, by Kafka's names.
func findQuotas(all map[metadata.QuotaEntity]map[string]float64, key clientKey) map[string]float64 {
	user, isUser := strings.CutPrefix(key.principal, userPrefix)
	if !isUser || len(all) == 0 {
		return nil
	}
	rates := map[string]float64{}
	for kind := range quota.Connections {
		if l := quota.ForClient(all, kind, user, key.clientID); l != nil {
			rates[kind.String()] = l.Rate
		}
	}
	return rates
}

// listClients implements operation.ListClients.
func (s *Server) listClients(_ context.Context, wanted operation.ClientSelection, _ bool) (adminv1.NodeClients, error) {
	result := adminv1.NodeClients{Node: s.broker.NodeID()}
	for _, c := range s.Clients() {
		// The entry without a principal may include clients of any user.
		isOfUser := wanted.Principal == "" || c.Principal == "" || c.Principal == clipName(wanted.Principal)
		mayUseTopic := wanted.Topic == "" || c.Activity.HasMoreTopics || c.Traffic(wanted.Topic).Topic != ""
		if isOfUser && mayUseTopic {
			c.RecentErrors = nil
			result.Clients = append(result.Clients, c)
		}
	}
	result.CoveredMS = new(s.clients.covered(s.started, time.Now()).Milliseconds())
	return result, nil
}
