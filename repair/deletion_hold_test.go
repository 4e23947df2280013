package repair

import (
	"errors"
	"strings"
	"testing"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

func TestHoldDeletions(t *testing.T) {
	n := startNode(t, vfstest.NewMem(1))
	n.Stop()
	// repairAndStart also checks that the directory verifies, and that an undo removes the hold.
	plan, _ := repairAndStart(t, n.Disk, func(d *Draft) error {
		return errors.Join(d.HoldDeletions("the first reason"), d.HoldDeletions("the second reason"))
	})
	if strings.Count(strings.Join(plan.Summary, "\n"), "chronik cluster resume-deletion") != 1 {
		t.Errorf("the summary is %q", plan.Summary)
	}
}
