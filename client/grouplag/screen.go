package grouplag

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"chronik.dev/chronik/broker/lag"
	"chronik.dev/chronik/client/groupstate"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/ident"
)

// Screen finds the groups none of whose unread records can expire within the horizon, and adds the expiry of their
// offsets. It reads one record of each partition, at the lowest offset of any group: retention deletes no later record
// before that one. The result omits the groups about which anything is unknown.
func Screen(s *session.Session, listed []groupstate.Listed, horizonSeconds float64) map[string]*groupstate.Group {
	var logsErr error
	// The groups that an error concerns are missing from the result.
	groups, _ := groupstate.DescribeAll(s, listed, func(topics []string) (logs groupstate.LogOffsets) {
		if len(topics) > 0 {
			logs, logsErr = groupstate.ReadLogOffsets(s, topics...)
		}
		return logs
	})
	if logsErr != nil {
		return nil
	}
	slowest := &groupstate.Group{Partitions: lowestOffsets(groups)}
	AddUnread(s, slowest, nil, time.Now())
	atRisk := map[ident.PartitionName]bool{}
	for _, p := range slowest.Partitions {
		if p.ExpirySeconds != nil {
			atRisk[nameOf(&p)] = *p.ExpirySeconds < horizonSeconds
		} else {
			atRisk[nameOf(&p)] = p.LagSeconds == nil || slowest.ExpiryUnknown
		}
	}
	addOffsetsExpiry(s, groups...)
	safe := map[string]*groupstate.Group{}
	for _, g := range groups {
		if !g.OffsetsUnknown && !slices.ContainsFunc(g.Partitions, func(p groupstate.PartitionOffset) bool {
			return p.Unknown || (hasLag(&p) && atRisk[nameOf(&p)])
		}) {
			safe[g.Group] = g
		}
	}
	return safe
}

// lowestOffsets returns, for each partition in which a group lags, the position of the group that is furthest behind.
func lowestOffsets(groups []*groupstate.Group) []groupstate.PartitionOffset {
	from := func(p *groupstate.PartitionOffset) int64 { return lag.FirstUnread(committed(p), *p.Start, *p.End) }
	lowest := map[ident.PartitionName]groupstate.PartitionOffset{}
	for _, g := range groups {
		for _, p := range g.Partitions {
			if other, seen := lowest[nameOf(&p)]; hasLag(&p) && (!seen || from(&p) < from(&other)) {
				lowest[nameOf(&p)] = p
			}
		}
	}
	return slices.SortedFunc(maps.Values(lowest), func(a, b groupstate.PartitionOffset) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
}

func hasLag(p *groupstate.PartitionOffset) bool { return p.End != nil && *p.Lag > 0 }

func nameOf(p *groupstate.PartitionOffset) ident.PartitionName {
	return ident.PartitionName{Topic: p.Topic, Partition: p.Partition}
}
