package serve

import (
	"fmt"
	"io/fs"
	"testing"

	"chronik.dev/chronik/broker/embed/preflight"
	"chronik.dev/chronik/internal/vfs"
)

func TestOnlyMissingSecretsAndLinkedDisksMayComeLate(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{fmt.Errorf("%w; a hint", preflight.Obstacle{Code: preflight.Certificate, Err: fs.ErrNotExist}), true},
		{fmt.Errorf("wal %w: %w", vfs.ErrDanglingLink, fs.ErrNotExist), true},
		{preflight.Obstacle{Code: preflight.Token, Err: fs.ErrPermission}, false},
		// A restart after the removal of its directory would begin an empty node.
		{fmt.Errorf("write a segment: %w", fs.ErrNotExist), false},
	} {
		if got := mayComeLate(c.err); got != c.want {
			t.Errorf("mayComeLate(%v) = %v, want %v", c.err, got, c.want)
		}
	}
}
