package repair

import (
	"slices"
	"strings"

	"chronik.dev/chronik/broker/datadir"
	"chronik.dev/chronik/broker/partition"
	"chronik.dev/chronik/raftdump"
)

// sayReplicas warns where the plan gives up records that other nodes may have.
func (d *Draft) sayReplicas() {
	replicated := (&raftdump.Dir{FS: d.FS, Path: d.Path(datadir.RaftDir), Root: d.Dir}).Replicated()
	var names []string
	for _, l := range d.plan.Loss {
		if name := partition.DirName(l.Topic, l.Partition); l.What == "records" && replicated(l.Topic, l.Partition) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		d.Say("other nodes have replicas of %s: while one of them is whole, a start of this node mends damage from it, and no record has to be given up", strings.Join(names, ", "))
	}
}
