package replay

import (
	"errors"
	"testing"

	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

func TestBareWALBesideEmptyParts(t *testing.T) {
	disk := vfstest.NewMem(1)
	if err := errors.Join(vfs.MkdirAll(disk, "/d/wal"), vfs.MkdirAll(disk, "/d/raft"),
		vfs.MkdirAll(disk, "/d/topics/t-0"), vfs.WriteFile(disk, "/d/identity.0", nil),
		vfs.WriteFile(disk, "/d/wal/0000000000000001.wal", []byte("frames"))); err != nil {
		t.Fatal(err)
	}
	if bare := FindBareWAL(disk, []string{"/d"}); bare == nil || bare.Dir != "/d/wal" {
		t.Errorf("with an empty identity, raft/ and partition, FindBareWAL returns %+v, want /d/wal", bare)
	}
	if err := vfs.WriteFile(disk, "/d/topics/t-0/00000000000000000000.log", []byte("batches")); err != nil {
		t.Fatal(err)
	}
	if bare := FindBareWAL(disk, []string{"/d"}); bare != nil {
		t.Errorf("with records in a partition, FindBareWAL returns %+v, want nil", bare)
	}
}
