package dataloss

import (
	"maps"
	"slices"
	"strings"

	"chronik.dev/chronik/client/groupstate"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
)

// CheckReplaceable returns an error unless the groups that read a topic, and the other given groups, have no members. A
// member would keep its position in the replaced topic, and apply it to the records of another one.
func CheckReplaceable(s *session.Session, topic string, others ...string) error {
	found, unknown := findReaders(s)
	if len(unknown) > 0 {
		return exit.Refusedf("cannot tell whether topic %s has consumers: %s", topic, strings.Join(unknown, "; "))
	}
	groups, err := groupstate.List(s)
	if err != nil {
		return s.RequestError("list the groups", err)
	}
	affected := slices.Concat(slices.Collect(maps.Keys(found[topic])), others)
	var active []string
	for _, g := range groups {
		if g.State != "Empty" && slices.Contains(affected, g.Group) {
			active = append(active, g.Group)
		}
	}
	if len(active) == 0 {
		return nil
	}
	slices.Sort(active)
	return exit.Refusedf("the groups of topic %s must have no members: stop the consumers of %s; "+
		"%s lists them", topic, advice.Escape(strings.Join(active, ", ")), s.Quoted("group describe"))
}
