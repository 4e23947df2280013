package datadir

import (
	"slices"
	"testing"

	"chronik.dev/chronik/internal/vfs"
)

// TestMemberOfEarlierRelease checks that an upgrade keeps the addresses of the other nodes and of a lost one.
func TestMemberOfEarlierRelease(t *testing.T) {
	var m Member
	_, err := ReadMarker(vfs.OS, "../../../testdata/upgrade/member", MemberFile, &m)
	if err != nil || m.Addresses[1] != "127.0.0.1:9098" ||
		!slices.Equal(m.OtherAddresses(), []string{"127.0.0.1:9106"}) {
		t.Errorf("got %+v, error %v", m, err)
	}
}
