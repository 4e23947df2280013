package useraccess

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/clientlist"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
)

// nodeTimeout keeps a node that has just failed from delaying a change of ACLs for long.
const nodeTimeout = 5 * time.Second

// nodeRules is what the nodes reveal of the settings of their authorizers.
type nodeRules struct {
	superOnAny, superOnAll map[string]bool
	mayHideSuperUsers      bool
	// Each of these is true unless all nodes are known to have the other value of allow.everyone.if.no.acl.found.
	mayBeOpen, mayBeClosed bool
}

func readNodeRules(s *session.Session) nodeRules {
	s.RenewTimeout()
	defer s.RenewTimeout()
	_, brokers, err := s.ListBrokers()
	if err != nil || len(brokers) == 0 || !s.MayOnCluster(kmsg.ACLOperationDescribeConfigs) {
		return nodeRules{mayHideSuperUsers: true, mayBeOpen: true, mayBeClosed: true}
	}
	all := nodeRules{superOnAny: map[string]bool{}}
	for _, b := range brokers {
		limited := s.WithTimeout(nodeTimeout)
		target := settings.Target{Kind: settings.Broker, Name: strconv.Itoa(int(b.NodeID))}
		entries, err := settings.Describe(limited, target)
		limited.Cancel()
		if err != nil {
			all.mayHideSuperUsers, all.mayBeOpen, all.mayBeClosed = true, true, true
			continue
		}
		rules, isKnown := settings.ParseACLRules(entries)
		all.mayBeOpen = all.mayBeOpen || !isKnown || rules.AllowIfNoACL
		all.mayBeClosed = all.mayBeClosed || !isKnown || !rules.AllowIfNoACL
		if e := settings.Find(entries, "super.users"); e != nil && e.Sensitive {
			all.mayHideSuperUsers = true
			continue
		}
		delete(rules.SuperUsers, "")
		maps.Copy(all.superOnAny, rules.SuperUsers)
		if all.superOnAll == nil {
			all.superOnAll = rules.SuperUsers
		}
		maps.DeleteFunc(all.superOnAll, func(user string, _ bool) bool { return !rules.SuperUsers[user] })
	}
	return all
}

// ReadNodeRules returns the super users of all nodes, as far as they reveal them. AllowIfNoACL is false only if every
// node is known to lack allow.everyone.if.no.acl.found.
func ReadNodeRules(s *session.Session) acl.Rules {
	all := readNodeRules(s)
	return acl.Rules{SuperUsers: all.superOnAny, AllowIfNoACL: all.mayBeOpen}
}

// compare is Compare for a cluster. If allow.everyone.if.no.acl.found is unknown, the result is that for Kafka's
// default, followed by the conditional differences.
func (r nodeRules) compare(c Change) []*Difference {
	all := Compare(c, r.superOnAll, !r.mayBeClosed)
	if !r.mayBeOpen || !r.mayBeClosed {
		return all
	}
	isListed := map[string]bool{}
	for _, d := range all {
		isListed[fmt.Sprintf("%#v", *d)] = true
	}
	for _, d := range Compare(c, r.superOnAll, true) {
		// The setting can only make a grant smaller.
		if d.Effect != Granted && !isListed[fmt.Sprintf("%#v", *d)] {
			d.IsConditional = true
			all = append(all, d)
		}
	}
	return all
}

// Review is the effect of a change on a cluster.
type Review struct {
	Differences []*Difference
	// Caller is the principal of the session. It is empty if it is unknown, or if no principal loses access.
	Caller string
	// OwnLosses has the differences by which the caller loses access. It has no conditional ones.
	OwnLosses []*Difference

	mayBeSuperUser bool // the caller has every permission on the cluster, which hides super.users
}

// ReviewChange compares access before and after a change. A difference with the effect Widened, and each of the own
// losses, needs the operator's consent.
func ReviewChange(s *session.Session, c Change) *Review {
	rules := readNodeRules(s)
	r := &Review{Differences: rules.compare(c)}
	losses := slices.DeleteFunc(r.Select(Lost, Closed), func(d *Difference) bool { return d.IsConditional })
	if len(losses) == 0 {
		return r
	}
	defer s.RenewTimeout()
	r.Caller = s.Dialer.Principal(s.Ctx, s.Address)
	if r.Caller != "" && !strings.HasPrefix(r.Caller, "User:") {
		r.Caller = "User:" + r.Caller
	}
	losses = slices.DeleteFunc(losses, func(d *Difference) bool { return !d.ConcernsPrincipal(r.Caller) })
	if len(losses) == 0 {
		return r
	}
	// Apache Kafka hides super.users. The only evidence is then a permission that no ACL explains.
	r.mayBeSuperUser = rules.mayHideSuperUsers && s.MayOnCluster(kmsg.ACLOperationClusterAction)
	if !r.mayBeSuperUser || r.Caller == "" || mayGrantClusterAction(c.Existing, r.Caller, rules.mayBeOpen) {
		r.OwnLosses = selectByHosts(s, r.Caller, losses)
	}
	return r
}

// Select returns the differences with any of the effects.
func (r *Review) Select(wanted ...Effect) []*Difference {
	return slices.DeleteFunc(slices.Clone(r.Differences), func(d *Difference) bool {
		return !slices.Contains(wanted, d.Effect)
	})
}

// DescribeOwnLosses returns a sentence, which is not escaped.
func (r *Review) DescribeOwnLosses() string {
	text := "you lose "
	if r.Caller != "" {
		text = "you are user " + strings.TrimPrefix(r.Caller, "User:") + ", and lose "
	}
	text += ListPermissions(r.OwnLosses)
	if r.mayBeSuperUser {
		text += ", unless you are in super.users"
	}
	return text
}

// mayGrantClusterAction reports whether the ACLs can be the reason for which the caller has ClusterAction.
func mayGrantClusterAction(existing []acl.Binding, caller string, mayBeOpen bool) bool {
	// The caller's address is unknown, so every allow ACL counts, and no denial does.
	var explanations []acl.Binding
	for _, b := range existing {
		if b.Resource != acl.Cluster {
			continue
		}
		mayBeOpen = false
		if b.Permission == acl.Allow {
			b.Host = acl.Wildcard
			explanations = append(explanations, b)
		}
	}
	rules := acl.Rules{List: acl.NewList(explanations), AllowIfNoACL: mayBeOpen}
	return rules.Allows(acl.Requester{Principal: caller}, acl.ClusterAction, acl.Cluster, acl.ClusterName)
}

// selectByHosts returns the differences that concern an address from which the caller is connected. It returns all of
// them if the nodes do not tell the addresses.
func selectByHosts(s *session.Session, caller string, all []*Difference) []*Difference {
	dependsOnHost := func(d *Difference) bool { return d.Host != acl.Wildcard || len(d.ExceptHosts) > 0 }
	if caller == "" || !slices.ContainsFunc(all, dependsOnHost) {
		return all
	}
	list, listErr := clientlist.Read(s, operation.ClientSelection{Principal: caller})
	clients, err := list.Connected()
	if listErr != nil || err != nil || len(clients) == 0 {
		return all
	}
	return slices.DeleteFunc(all, func(d *Difference) bool {
		for _, c := range clients {
			if d.Concerns(acl.Requester{Principal: caller, Host: c.Host}) {
				return false
			}
		}
		return true
	})
}
