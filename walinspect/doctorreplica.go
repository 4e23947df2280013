package walinspect

import (
	"fmt"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/datadir"
	"chronik.dev/chronik/broker/finding"
	"chronik.dev/chronik/raftdump"
)

// replicaCauses are the problems that a node mends by itself where the partition has other replicas.
var replicaCauses = []string{"log-short", "partition-stopped", "log-damaged"}

// replicasMend returns a test of whether a finding is of such a problem, and of such a partition.
func (t *Target) replicasMend() func(c *cause, f *finding.Finding) bool {
	replicated := (&raftdump.Dir{FS: t.fs, Path: filepath.Join(t.Root, datadir.RaftDir), Root: t.Root, Live: t.live}).Replicated()
	return func(c *cause, f *finding.Finding) bool {
		return t.Root != "" && !t.Kafka && slices.Contains(replicaCauses, c.code) && f.Partition != nil && replicated(f.Topic, *f.Partition)
	}
}

// leaveToReplicas says of an explained problem that nothing has to be given up.
func (t *Target) leaveToReplicas(p *Problem) {
	p.Diagnosis = fmt.Sprintf("This node's replica of a partition is damaged (%s), and the cluster has others: run with its usual settings, the node mends it from them "+
		"when a start or a read meets the damage. Only if none of them is left: %s", p.first.File, p.Next)
	if p.Next = t.serve(); t.live {
		p.Next = "chronik cluster status"
	}
}
