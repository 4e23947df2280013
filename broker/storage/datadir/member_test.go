package datadir

import (
	"maps"
	"slices"
	"testing"

	"chronik.dev/chronik/internal/vfs"
)

// TestMemberOfEarlierRelease checks that an upgrade keeps the addresses of the other nodes and of a lost one.
func TestMemberOfEarlierRelease(t *testing.T) {
	var m Member
	_, err := ReadMarker(vfs.OS, "../../../test/testdata/upgrade/member", MemberFile, &m)
	if err != nil || m.Addresses[1] != "127.0.0.1:9098" ||
		!slices.Equal(m.OtherAddresses(), []string{"127.0.0.1:9106"}) {
		t.Errorf("got %+v, error %v", m, err)
	}
}

// TestStartsOfEarlierRelease checks that an upgrade keeps the starts with which a late witness is compared.
func TestStartsOfEarlierRelease(t *testing.T) {
	var m Member
	_, err := ReadMarker(vfs.OS, "../../../test/testdata/upgrade/starts", MemberFile, &m)
	if err != nil || !slices.Equal(m.Starts, []Registration{{22, 47}, {26, 59}}) {
		t.Errorf("got %+v, error %v", m, err)
	}
}

// TestMarkersAfterRecovery checks that an upgrade keeps the recovery epoch, and the wait of a restored replica.
func TestMarkersAfterRecovery(t *testing.T) {
	const dir = "../../../test/testdata/upgrade/recovery"
	var m Member
	if _, err := ReadMarker(vfs.OS, dir, MemberFile, &m); err != nil || m.RecoveryEpoch != 1 {
		t.Errorf("got %+v, error %v", m, err)
	}
	var r Rollback
	if _, err := ReadMarker(vfs.OS, dir, RolledBackFile, &r); err != nil || !r.Raft || !r.OnlyRaft {
		t.Errorf("got %+v, error %v", r, err)
	}
	marks, err := LoadRefills(vfs.OS, dir)
	if err != nil || !slices.ContainsFunc(slices.Collect(maps.Keys(marks)), marks.IsRolledBack) {
		t.Errorf("got %+v, error %v", marks, err)
	}
}
