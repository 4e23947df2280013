package walinspect

import (
	"fmt"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// noteWaitingReplicas reports the replicas that the cluster has found to be rolled back. Their files are intact, so
// they are no findings.
func (v *verifier) noteWaitingReplicas() {
	marks, err := datadir.LoadRefills(v.t.Disk, v.t.Root)
	if err != nil {
		v.sum.Notes = append(v.sum.Notes, fmt.Sprintf("it is unknown which partitions wait for a recovery: %v", err))
	}
	waiting := 0
	for id := range marks {
		if marks.IsRolledBack(id) {
			waiting++
		}
	}
	if waiting > 0 {
		v.sum.Notes = append(v.sum.Notes, fmt.Sprintf(
			"the files have gone back in time, which blocks %s; run %s while the nodes are running",
			humanize.Count(waiting, "partition"), advice.Command("recover").Quoted()))
	}
}
