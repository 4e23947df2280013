package logstate

import (
	"strings"
	"testing"
)

// TestDeletedDirName checks that the directory name of a dropped partition is unique and short enough for any topic
// name.
func TestDeletedDirName(t *testing.T) {
	long, seen := strings.Repeat("t", 249), map[string]bool{}
	for _, number := range []int32{0, 1, 99999} {
		for id := range byte(2) {
			name := DeletedDirName(long, number, [16]byte{id})
			if len(name) > maxFileName || seen[name] {
				t.Errorf("%d bytes: %s", len(name), name)
			}
			seen[name] = true
		}
	}
	if got := DeletedDirName("t", 1, [16]byte{}); got != "t-1.00000000000000000000000000000000-delete" {
		t.Errorf("DeletedDirName of t-1 with a zero topic ID = %q, want t-1.<32 zeros>-delete", got)
	}
}
