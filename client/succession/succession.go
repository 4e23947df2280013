// Package succession prepares a hidden topic to take over from another one: its groups get their positions before it is
// revealed. `chronik topic restore` and `chronik undelete topic` use it.
package succession

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// maxNamed limits the groups that one line names.
const maxNamed = 10

// CarryGroups runs operation.CarryGroups until every coordinator has responded, and returns the groups by name. It
// fills in the starts that carry lacks, as far as their leaders respond.
func CarryGroups(s *session.Session, carry *operation.Carry, apply bool) (groups []operation.CarriedGroup, _ error) {
	s.RenewTimeout()
	defer s.RenewTimeout()
	err := s.RetryCoordinator(func() (err error) {
		groups, err = askCoordinators(s, carry, apply)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("cannot keep the positions of groups in topic %s: %w", carry.Name, err)
	}
	return groups, nil
}

func askCoordinators(s *session.Session, carry *operation.Carry, apply bool) ([]operation.CarriedGroup, error) {
	brokers, err := s.Admin.ListBrokers(s.Ctx)
	if err != nil {
		return nil, s.RequestError("list the nodes", err)
	}
	groups, covered := map[string]operation.CarriedGroup{}, map[int32]bool{}
	var errs []error
	partitions := -1
	for _, node := range brokers.NodeIDs() {
		var part operation.Carried
		err := s.Operate(fmt.Sprintf("ask node %d", node), node, operation.CarryGroups, apply, carry, &part)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		partitions = max(partitions, part.Partitions)
		for _, index := range part.Coordinated {
			covered[index] = true
		}
		for _, g := range part.Groups {
			groups[g.Group] = g
		}
		for index, start := range carry.Starts {
			if found, isLed := part.Starts[int32(index)]; isLed && start < 0 {
				carry.Starts[index] = found
			}
		}
	}
	if partitions == 0 {
		// The cluster has never had a group, and a preview does not create their topic.
		for _, o := range carry.Archived {
			groups[o.Group] = operation.CarriedGroup{Group: o.Group, From: operation.FromArchive}
		}
	}
	if len(covered) == partitions {
		return slices.SortedFunc(maps.Values(groups), func(a, b operation.CarriedGroup) int {
			return cmp.Compare(a.Group, b.Group)
		}), nil
	}
	// A node that has just failed is listed until it is fenced. Its partitions then get other coordinators.
	if i := slices.IndexFunc(errs, isRejection); i >= 0 {
		return nil, errs[i]
	}
	text := fmt.Sprintf("not every partition of %s has a coordinator that responds; %s shows why", metadata.OffsetsTopic,
		s.Quoted("cluster status"))
	return nil, session.BrokerError(kerr.CoordinatorNotAvailable, text)
}

// isRejection reports whether a node has responded with an error that a repetition would not change.
func isRejection(err error) bool {
	code, ok := errors.AsType[*kerr.Error](err)
	return ok && (!code.Retriable || code == kerr.LeaderNotAvailable)
}

// DescribeGroups returns a line for each origin of the groups' positions. archived says which offsets the archive has
// supplied, as in "the offsets of the point".
func DescribeGroups(groups []operation.CarriedGroup, isApplied bool, archived string) (lines []string) {
	kept, got := "would keep", "would get"
	if isApplied {
		kept, got = "kept", "got"
	}
	for _, origin := range []struct {
		from operation.Origin
		text string
	}{
		{operation.FromPosition, kept + " the positions in the topic"},
		{operation.FromArchive, got + " " + archived},
		{operation.FromStart, got + " the start of the partitions that were read only in another topic of this name"},
	} {
		var names []string
		for _, g := range groups {
			if g.From == origin.from {
				names = append(names, advice.Escape(g.Group))
			}
		}
		if len(names) > 0 {
			lines = append(lines, fmt.Sprintf("%s %s: %s", humanize.Count(len(names), "group"), origin.text,
				humanize.FirstFew(names, maxNamed)))
		}
	}
	return lines
}

// DescribeACLs returns a line about the ACLs that keep a topic from gaining readers under another name, or none.
func DescribeACLs(added []string, original, name string, isApplied bool) []string {
	if len(added) == 0 {
		return nil
	}
	got := "would get"
	if isApplied {
		got = "got"
	}
	return []string{fmt.Sprintf("topic %s %s %s, so that only readers of %s can read it: %s", name, got,
		humanize.Count(len(added), "ACL"), original, advice.Escape(strings.Join(added, "; ")))}
}
