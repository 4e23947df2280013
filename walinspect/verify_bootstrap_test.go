package walinspect

import (
	"testing"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestFounding checks that a directory with an interrupted bootstrap is clean, unless it contains partitions.
func TestFounding(t *testing.T) {
	m := vfstest.NewMem(1)
	d, err := datadir.Open(m, "/data", datadir.Options{NodeID: 1})
	must(t, err)
	must(t, m.Mkdir("/data/wal"))
	must(t, d.Close())
	verify := func() (*Verification, []finding.Finding) {
		target, err := Open(Options{FS: m, Path: "/data"})
		must(t, err)
		var all []finding.Finding
		v, err := target.Verify(Deep, func(f *finding.Finding) error { all = append(all, *f); return nil })
		must(t, err)
		return v, all
	}
	if v, all := verify(); v.Verdict != finding.Clean || len(all) != 1 || all[0].Reason != "founding" {
		t.Errorf("during bootstrap, the verdict is %v with the findings %+v, "+
			"want clean with one finding for the reason \"founding\"", v.Verdict, all)
	}
	must(t, vfs.MkdirAll(m, "/data/topics/a-0"))
	if v, all := verify(); v.Verdict != finding.Corrupt {
		t.Errorf("with a partition: %v: %+v", v.Verdict, all)
	}
}
