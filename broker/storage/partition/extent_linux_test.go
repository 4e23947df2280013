package partition

import (
	"bytes"
	"io"
	"math"
	"os"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/vfs"
)

// TestExtent checks that an extent has the bytes that Read returns, and ends before a batch that Read would correct or
// reject.
func TestExtent(t *testing.T) {
	one := makeBatch(1, strings.Repeat("x", 50_000), -1, -1, -1, 1)
	for name, c := range map[string]struct {
		flip, want int // byte to flip in the batch at offset 6; expected batches from offset 1 on
		upTo       int64
		replicated bool
	}{
		"all":                            {-1, 9, math.MaxInt64, true},
		"up to an offset":                {-1, 4, 5, false},
		"a wrong offset":                 {7, 5, math.MaxInt64, false},
		"a wrong leader epoch":           {15, 5, math.MaxInt64, false},
		"corruption in the only replica": {1000, 5, math.MaxInt64, false},
		"corruption in a replica":        {1000, 5, math.MaxInt64, true},
	} {
		t.Run(name, func(t *testing.T) {
			r, cfg := newRig(t), logstate.DefaultConfig()
			r.env.FS, r.env.Dir = vfs.OS, t.TempDir()
			l := r.create(cfg)
			defer l.Close()
			for range 10 {
				r.mustAppend(l, one)
			}
			cfg.Replicated = c.replicated
			l.SetConfig(cfg)
			if err := l.Flush(); err != nil {
				t.Fatal(err)
			}
			whole, err := os.ReadFile(l.path(logdir.LogName(0)))
			if at := 6*len(one) + c.flip; err == nil && c.flip >= 0 {
				err = logdir.WriteAtAndSync(vfs.OS, l.path(logdir.LogName(0)), int64(at), []byte{whole[at] ^ 1})
			}
			if err == nil {
				_, err = l.Read(ReadRequest{UpTo: 1, AtLeastOne: true})
			}
			req := ReadRequest{Offset: 1, UpTo: c.upTo, MaxBytes: 1 << 20}
			x := l.Extent(req)
			if err != nil || x == nil {
				t.Fatal("no extent", err)
			}
			defer x.File.Close()
			got, err := io.ReadAll(io.LimitReader(x.File, int64(x.Bytes)))
			if err != nil || x.Records != c.want || x.End != int64(1+c.want) ||
				!bytes.Equal(got, whole[len(one):(1+c.want)*len(one)]) {
				t.Fatalf("%+v, want %d batches; %v", x.Run, c.want, err)
			}
			if l.DisableSendfile(); l.Extent(req) != nil {
				t.Fatal("an extent was returned after sendfile had failed")
			}
		})
	}
}
