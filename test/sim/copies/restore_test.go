package copies

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/test/sim/world"
)

// restore runs the command until it has restored a topic under the given name.
func (h *history) restore(topic, name string, m moment, flags string) world.Result {
	h.endTransaction()
	// The archive needs a point after the moment.
	time.Sleep(time.Until(m.at.Add(12 * time.Second)))
	before := h.findID(name)
	line := fmt.Sprintf("topic restore %s --at %s %s --apply", topic, m.at.UTC().Format(time.RFC3339Nano), flags)
	for {
		result, hasKilled := h.interfere(line)
		if hasKilled {
			time.Sleep(2 * time.Second)
		}
		switch {
		case hasKilled && h.findID(name) != before:
			return world.Result{}
		case !hasKilled:
			return result
		}
	}
}

// isRestored ends the test after a failure, unless the archive has no point for the moment because a node was killed.
func (h *history) isRestored(result world.Result) bool {
	if result.Code == exit.Refused && h.hazards["node failure"] && strings.Contains(result.Stderr, "has a gap") {
		return false
	}
	h.Must(result.Err())
	return true
}

// findID returns the zero ID for a topic that does not exist.
func (h *history) findID(topic string) (id kadm.TopicID) {
	h.Await(func() error {
		admin := kadm.NewClient(h.cluster.Client())
		defer admin.Close()
		all, err := admin.ListTopics(world.Within(10 * time.Second))
		id = all[topic].ID
		return err
	})
	return id
}

func (h *history) restoreSource() {
	if len(h.moments) == 0 {
		return
	}
	m := draw(h, h.moments...)
	if !h.isRestored(h.restore("source", "source", m, draw(h, "--replace", "--replace", "--replace --groups"))) {
		return
	}
	h.source = m.source.clone()
	h.copies.owed = nil
	h.hazards["restore"] = true
	h.checkRestored("source", m)
	if h.oneIn(2) {
		h.produce()
		h.checkGroups()
	}
}

// checkRestored checks that a topic has the records that the source had at a moment.
func (h *history) checkRestored(topic string, m moment) {
	present := h.read(topic)
	for _, r := range m.source.listCommitted() {
		// The archive may have compacted a record since.
		if present[r.position] != r.serial && m.source.removed[r.serial] == "" && !h.hazards["compaction"] {
			h.Fatalf("the restored topic %s lacks %v", topic, r)
		}
	}
	for at, serial := range present {
		if r := h.records[serial]; r.position != at || !slices.Contains(m.source.listCommitted(), r) {
			h.Fatalf("the restored topic %s has %v at %v, which the source did not have there", topic, r, at)
		}
		if topic == "source" {
			delete(h.source.removed, serial)
		}
	}
	h.noteRemoved("compacted")
}

func (h *history) restoreTarget() {
	if len(h.moments) == 0 {
		return
	}
	if m := draw(h, h.moments...); m.target != nil && h.isRestored(h.restore("target", "target", m, "--replace")) {
		h.target = maps.Clone(m.target)
		h.copies.owed = nil
		h.hazards["restore"] = true
	}
}

func (h *history) undeleteSource() {
	h.endTransaction()
	h.mustRun("topic delete source --yes")
	time.Sleep(time.Second)
	h.mustRun("undelete topic source --apply")
	time.Sleep(time.Second)
}

var (
	principals = []string{"User:alice", "User:bob", "User:*"}
	hosts      = []string{"10.0.0.1", "10.0.0.2"}
)

// restoreAsCopy restores the source under a new name, among random ACLs.
func (h *history) restoreAsCopy() {
	if len(h.moments) == 0 {
		return
	}
	name := fmt.Sprint(draw(h, "source.", "saved."), len(h.moments), ".", h.Rand.IntN(1e6))
	for range h.Rand.IntN(4) {
		h.mustRun("acl %s '%s' %s 'topic:%s' --host '%s'", draw(h, "allow", "allow", "deny"),
			draw(h, principals...), draw(h, "read", "read", "all", "write"),
			draw(h, "source", "sou*", "source.*", "saved.*", "s*", "*"), draw(h, "*", "*", hosts[0]))
		h.hazards["ACLs"] = true
	}
	m, before := draw(h, h.moments...), h.readRules()
	result := h.restore("source", name, m, "--as "+name)
	if result.Code == exit.Refused && h.hazards["ACLs"] && h.findID(name) == (kadm.TopicID{}) {
		return
	}
	if !h.isRestored(result) {
		return
	}
	after := h.readRules()
	for _, principal := range []string{"User:alice", "User:bob", "User:other"} {
		for _, host := range hosts {
			who := acl.Requester{Principal: principal, Host: host}
			if after.Allows(who, acl.Read, acl.Topic, name) && !before.Allows(who, acl.Read, acl.Topic, "source") {
				h.Fatalf("%v may read %s, but not its original, with the ACLs %v", who, name, after.List.All())
			}
		}
	}
	h.checkRestored(name, m)
}

func (h *history) readRules() *acl.Rules {
	admin := kadm.NewClient(h.cluster.Client())
	defer admin.Close()
	results, err := admin.DescribeACLs(world.Within(time.Minute), kadm.NewACLs().AnyResource().
		ResourcePatternType(kadm.ACLPatternAny).Operations(kadm.OpAny).Allow().AllowHosts().Deny().DenyHosts())
	h.Must(err)
	var all []acl.Binding
	for _, result := range results {
		h.Must(result.Err)
		for _, d := range result.Described {
			all = append(all, acl.Binding{
				Resource: acl.Resource(d.Type), Pattern: acl.Pattern(d.Pattern), Name: d.Name, Principal: d.Principal,
				Host: d.Host, Operation: acl.Operation(d.Operation), Permission: acl.Permission(d.Permission),
			})
		}
	}
	return &acl.Rules{List: acl.NewList(all), AllowIfNoACL: h.allowsEveryone}
}
