package guard

import (
	"fmt"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/internal/advice"
)

// checkDiverged rejects a startup after the node has found that the cluster's leader lacks committed metadata. A later
// process might not find that again: a snapshot from that leader would replace the metadata without a comparison.
func (g *Directory) checkDiverged() error {
	stop := g.Dir.OpenStop()
	if !stop.IsDivergenceOf(g.Dir.Identity().MemberID, g.meta.RecoveryEpoch()) {
		return nil
	}
	return &recordedDivergence{stop.Message}
}

// recordedDivergence is consensus.ErrDiverged with the message of an earlier process.
type recordedDivergence struct{ message string }

func (e *recordedDivergence) Error() string { return e.message }

func (e *recordedDivergence) Unwrap() error { return consensus.ErrDiverged }

// adviseOnDivergence adds the next step to consensus.ErrDiverged.
func (g *Directory) adviseOnDivergence(err error) error {
	return fmt.Errorf("%w; keep this data directory, which may be the only one with some acknowledged records, and "+
		"run: %s", err, advice.Command("doctor", g.AbsoluteDataDir()))
}
