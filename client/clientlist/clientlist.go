// Package clientlist finds out who uses a cluster. chronik's nodes list their clients. Apache Kafka reveals only the
// members of groups.
package clientlist

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/humanize"
)

// ErrNotListed means that the cluster has no way to list its clients.
var ErrNotListed = errors.New("the brokers are Apache Kafka, which does not list its clients")

// List is what the nodes know about their clients.
type List struct {
	// Clients has those that are locked out first, and then the busiest.
	Clients []adminv1.ClusterClient
	// Unknown has the reasons for which clients may be missing, and rates may be too low.
	Unknown []string

	unknownNow []string // those of the reasons that also concern the clients that are connected
}

// Read asks each node for its clients. It fails only if no node responds. For a selected topic, the byte rates of a
// client are those in that topic.
func Read(s *session.Session, wanted operation.ClientSelection) (List, error) {
	s.RenewTimeout()
	_, brokers, err := s.ListBrokers()
	if err != nil {
		return List{}, s.RequestError("list the nodes", err)
	}
	nodes, errs := session.OperateOnEach[adminv1.NodeClients](s, "list the clients", brokers.NodeIDs(),
		operation.ListClients, wanted)
	slices.SortFunc(errs, func(a, b error) int { return cmp.Compare(a.Error(), b.Error()) })
	// During a rolling upgrade, the nodes that know the operation still tell something.
	switch {
	case len(nodes) > 0:
	case len(errs) == 0:
		return List{}, fmt.Errorf("no node is registered; %s says why", s.Quoted("cluster status"))
	case errors.Is(errs[0], session.ErrNoOperations):
		return List{}, ErrNotListed
	case errors.Is(errs[0], kerr.UnsupportedVersion):
		return List{}, fmt.Errorf("%w; until then, %s lists the clients", errs[0], s.Quoted("top"))
	default:
		return List{}, errs[0]
	}
	l := selectClients(adminv1.MergeClients(nodes), wanted)
	for _, err := range errs {
		l.Unknown = append(l.Unknown, err.Error())
	}
	l.unknownNow = l.Unknown
	down := slices.DeleteFunc(s.ListRegisteredNodes(), func(n int32) bool {
		return slices.Contains(brokers.NodeIDs(), n)
	})
	l.Unknown = slices.Concat(l.Unknown, explainForgotten(nodes, down))
	return l, nil
}

// explainForgotten returns why clients that have disconnected within adminv1.ClientRetention may be missing.
func explainForgotten(nodes []adminv1.NodeClients, down []int32) (reasons []string) {
	var old, forgetful []int32
	covered := adminv1.ClientRetention
	for _, n := range nodes {
		if n.CoveredMS == nil {
			old = append(old, n.Node)
		} else if period := time.Duration(*n.CoveredMS) * time.Millisecond; period < adminv1.ClientRetention {
			forgetful = append(forgetful, n.Node)
			covered = min(covered, period)
		}
	}
	add := func(ids []int32, format string) {
		if len(ids) > 0 {
			slices.Sort(ids)
			reasons = append(reasons, fmt.Sprintf(format, condition.NameNodes(ids)))
		}
	}
	add(forgetful, "clients before the last "+humanize.Duration(covered.Seconds())+" may be missing, because of a "+
		"recent start or a full list of %s")
	add(down, "the recent clients of %s are unknown, because a node that is down cannot be asked")
	add(old, "until the upgrade of %s, it is unknown whether a restart has removed clients from the list")
	return reasons
}

// selectClients removes the clients of which the nodes could not tell whether they are selected, and sorts the others.
func selectClients(all []adminv1.ClusterClient, wanted operation.ClientSelection) (l List) {
	uncertain := 0
	for _, c := range all {
		traffic := c.Traffic(wanted.Topic)
		if (wanted.Principal != "" && c.Principal == "") || (wanted.Topic != "" && traffic.Topic == "") {
			uncertain++
			continue
		}
		if wanted.Topic != "" && c.Rates != nil {
			c.Rates = new(*c.Rates)
			c.Rates.ProducedBytes, c.Rates.FetchedBytes = traffic.ProduceRate, traffic.FetchRate
		}
		l.Clients = append(l.Clients, c)
	}
	if uncertain > 0 {
		l.Unknown = append(l.Unknown, "the nodes have no room for all users or topics of "+
			humanize.Count(uncertain, "further client"))
	}
	rank := func(c *adminv1.ClusterClient) int {
		if c.Activity != nil && c.Activity.IsLockedOut {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(l.Clients, func(a, b adminv1.ClusterClient) int {
		return cmp.Or(cmp.Compare(rank(&a), rank(&b)), cmp.Compare(b.Load(), a.Load()))
	})
	return l
}

// Connected returns the clients that have a connection. The error says why there may be more.
func (l List) Connected() (all []adminv1.ClusterClient, err error) {
	for _, c := range l.Clients {
		switch {
		case c.Connections == 0:
			continue
		case c.Principal == "":
			err = errors.New("a node has more clients than it lists")
		default:
			all = append(all, c)
		}
	}
	if len(l.unknownNow) > 0 {
		err = errors.New(l.unknownNow[0])
	}
	return all, err
}
