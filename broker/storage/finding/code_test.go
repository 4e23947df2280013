package finding

import (
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"
)

// TestWords checks that every code has a printed name.
func TestWords(t *testing.T) {
	for c := Unset + 1; c <= RaftSnapshotDamaged; c++ {
		if strings.HasPrefix(c.String(), "code ") {
			t.Errorf("code %d has no word", c)
		}
	}
	if len(reasonByCode) != int(RaftSnapshotDamaged) {
		t.Errorf("%d words for %d codes", len(reasonByCode), RaftSnapshotDamaged)
	}
}

// TestRecords checks that the affected offsets are reported only if both ends are known.
func TestRecords(t *testing.T) {
	for _, c := range []struct {
		f           Finding
		first, last int64
		ok          bool
	}{
		{Finding{}, 0, -1, false},
		{Finding{FirstOffset: new(int64(7))}, 7, 6, false},
		{Finding{FirstOffset: new(int64(7)), LastOffset: new(int64(6))}, 7, 6, false},
		{Finding{FirstOffset: new(int64(7)), LastOffset: new(int64(7))}, 7, 7, true},
	} {
		if first, last, ok := c.f.OffsetRange(); first != c.first || last != c.last || ok != c.ok {
			t.Errorf("%+v: %d to %d, %v", c, first, last, ok)
		}
	}
}

// TestUnread checks that missing permissions are distinguished from a failing disk.
func TestUnread(t *testing.T) {
	denied := fmt.Errorf("read it: %w", &fs.PathError{Op: "open", Path: "x", Err: fs.ErrPermission})
	if ReadErrorCode(denied) != Denied || ReadErrorCode(os.ErrDeadlineExceeded) != Unreadable {
		t.Errorf("ReadErrorCode = %v for a permission error and %v for a timeout, want %v and %v",
			ReadErrorCode(denied), ReadErrorCode(os.ErrDeadlineExceeded), Denied, Unreadable)
	}
}

// TestGraver checks that verdicts are ordered like the exit codes.
func TestGraver(t *testing.T) {
	if v := Notice.MoreSevere(Corrupt).MoreSevere(Ambiguous).MoreSevere(""); v != Corrupt {
		t.Errorf("the gravest is %s", v)
	}
}
