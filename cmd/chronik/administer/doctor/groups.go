package doctor

import (
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/client/grouplag"
	"chronik.dev/chronik/internal/client/groupstate"
	"chronik.dev/chronik/internal/client/session"
	"chronik.dev/chronik/internal/humanize"
)

const (
	// expiryHorizon is how soon records or offsets must expire to cause a warning, in seconds.
	expiryHorizon = 24 * 60 * 60
	// minAgeShare is the part of its retention that an unread record must have used before a group with members gets a
	// warning. Otherwise, every consumer of a topic that retains less than a day would have one.
	minAgeShare = 0.1
)

// checkGroups warns of the groups that have lost unread records to retention, or soon will.
func (r *Report) checkGroups(s *session.Session) {
	s.RenewTimeout()
	listed, err := groupstate.List(s)
	if err != nil {
		r.Unchecked = append(r.Unchecked, "some groups, because a broker did not list them: "+err.Error())
	}
	listed = slices.DeleteFunc(listed, func(g groupstate.Listed) bool {
		// Groups such as those of Kafka Connect use the protocol for membership only.
		return (!groupstate.CommitsOffsets(g.Type) && g.Type != groupstate.ShareType) ||
			(g.Type == "classic" && g.ProtocolType != "" && g.ProtocolType != "consumer")
	})
	groups := make([]*groupstate.Group, len(listed))
	forEach(s, len(listed), func(s *session.Session, i int) {
		if g, err := groupstate.Describe(s, listed[i].Group); err == nil && !g.OffsetsUnknown {
			grouplag.Explain(s, g, nil, time.Now())
			groups[i] = g
		}
	})
	var unknown []string
	for i, g := range groups {
		if g != nil {
			r.Warnings = append(r.Warnings, groupWarnings(g, s.Advice)...)
		}
		if g == nil || g.LagSeconds == nil || g.ExpiryUnknown {
			unknown = append(unknown, listed[i].Group)
		}
	}
	if len(unknown) > 0 {
		r.Unchecked = append(r.Unchecked, fmt.Sprintf("the unread records of %s, which needs their leaders, and Read "+
			"and DescribeConfigs on their topics; see %s", output.Pluralize(len(unknown), "group"),
			s.Advice.Command("group describe", unknown[0])))
	}
}

func groupWarnings(g *groupstate.Group, scope advice.Scope) (warnings []Warning) {
	warn := func(kind, format string, args ...any) {
		warnings = append(warnings, Warning{
			Kind: kind, Group: g.Group, Text: fmt.Sprintf(format, args...),
			Next: []string{scope.Command("group describe", g.Group).String()},
		})
	}
	var expired int64
	var soonest *groupstate.PartitionOffset
	for i := range g.Partitions {
		p := &g.Partitions[i]
		if p.Committed != nil && p.Start != nil {
			expired += max(0, *p.Start-*p.Committed)
		}
		if p.ExpirySeconds == nil || *p.ExpirySeconds >= expiryHorizon {
			continue
		}
		keepsUp := g.State != "Empty" && p.LagSeconds != nil &&
			*p.LagSeconds < minAgeShare*(*p.LagSeconds+*p.ExpirySeconds)
		if !keepsUp && (soonest == nil || *p.ExpirySeconds < *soonest.ExpirySeconds) {
			soonest = p
		}
	}
	if slices.ContainsFunc(g.Partitions, func(p groupstate.PartitionOffset) bool { return p.StateLost }) {
		warn(shareStateLost, "share group %s has lost its state for a partition, and receives none of its records",
			g.Group)
	}
	if expired > 0 {
		warn(recordsExpired, "group %s has missed up to %s that were deleted before it read them", g.Group,
			output.Pluralize(expired, "record"))
	}
	if soonest != nil {
		warn(recordsExpiring, "unread records of group %s in %s-%d expire in %s at the earliest", g.Group,
			soonest.Topic, soonest.Partition, humanize.Duration(*soonest.ExpirySeconds))
	}
	if e := g.OffsetsExpiry; e != nil && e.Seconds < expiryHorizon && g.Lag > 0 {
		warn(offsetsExpiring, "group %s has unread records and no members, and its offsets expire within %s", g.Group,
			humanize.Duration(e.Seconds))
	}
	return warnings
}
