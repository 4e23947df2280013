package groupstate

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/internal/client/session"
)

// LogOffsets holds the start, end and last stable offsets of partitions.
type LogOffsets struct{ Starts, Ends, Stable kadm.ListedOffsets }

// ReadLogOffsets returns the offsets of all partitions of the topics.
func ReadLogOffsets(s *session.Session, topics ...string) (logs LogOffsets, err error) {
	logs.Starts, err = s.ListOffsets("read the start offsets", s.Admin.ListStartOffsets, topics...)
	if err != nil {
		return logs, err
	}
	logs.Ends, err = s.ListOffsets("read the end offsets", s.Admin.ListEndOffsets, topics...)
	if err != nil {
		return logs, err
	}
	logs.Stable, err = s.ListOffsets("read the last stable offsets", s.Admin.ListCommittedOffsets, topics...)
	return logs, err
}

// DescribeAll is Describe for all groups, with a few requests to each coordinator. It calls readLogs after it has read
// the committed offsets, so that none of them seems to be past the end of its log. If it cannot describe some groups,
// it returns the others together with the first error.
func DescribeAll(s *session.Session, readLogs func() LogOffsets) ([]*Group, error) {
	listed, failure := List(s)
	byType := map[string][]string{}
	var committing []string
	for _, l := range listed {
		byType[l.Type] = append(byType[l.Type], l.Group)
		if CommitsOffsets(l.Type) {
			committing = append(committing, l.Group)
		}
	}
	described, err := describeAllMembers(s, byType)
	failure = cmp.Or(failure, err)
	var commits kadm.FetchOffsetsResponses
	if len(committing) > 0 {
		commits = s.Admin.FetchManyOffsets(s.Ctx, committing...)
	}
	for _, l := range listed {
		if l.Type != "classic" && l.Type != "consumer" {
			described[l.Group] = otherGroup(s, l)
		}
	}
	logs := readLogs()
	var all []*Group
	for _, l := range listed {
		g := described[l.Group]
		failure = cmp.Or(failure, commits[l.Group].Err)
		if g != nil && commits[l.Group].Err == nil {
			g.scope = s.Advice
			positions := commits[l.Group].Fetched
			if g.IsShare() {
				positions, failure = g.starts, cmp.Or(failure, g.offsetsErr)
			}
			g.addOffsets(positions, logs)
			all = append(all, g)
		}
	}
	if failure != nil {
		return all, s.RequestError("describe all groups", failure)
	}
	return all, nil
}

// describeAllMembers describes the classic and the consumer groups. It omits those that were deleted in the meantime.
func describeAllMembers(s *session.Session, byType map[string][]string) (all map[string]*Group, failure error) {
	all = map[string]*Group{}
	if names := byType["classic"]; len(names) > 0 {
		described, err := s.Admin.DescribeGroups(s.Ctx, names...)
		failure = err
		for name, d := range described {
			if isGroupMissing(d.State, d.Err) {
				continue
			}
			failure = cmp.Or(failure, d.Err)
			if d.Err == nil {
				all[name] = classicGroup(d)
			}
		}
	}
	if names := byType["consumer"]; len(names) > 0 {
		described, err := s.Admin.DescribeConsumerGroups(s.Ctx, names...)
		failure = cmp.Or(failure, err)
		for name, d := range described {
			if isGroupMissing(d.State, d.Err) {
				continue
			}
			failure = cmp.Or(failure, d.Err)
			if d.Err == nil {
				all[name] = consumerProtocolGroup(d)
			}
		}
	}
	return all, failure
}
