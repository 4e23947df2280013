package partition

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"testing"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
)

// TestReadStopsAtCorruptBatch changes one bit of a value in the second of three batches.
func TestReadStopsAtCorruptBatch(t *testing.T) {
	for _, isReplicated := range []bool{false, true} {
		t.Run(fmt.Sprint("replicated=", isReplicated), func(t *testing.T) {
			r, cfg := newRig(t), logstate.DefaultConfig()
			reports := 0
			r.env.OnDamage = func(*Log, error) { reports++ }
			l := r.create(cfg)
			for _, value := range []string{"first", "amount=100", "last"} {
				r.mustAppend(l, makeRecord(r.now, "k", []byte(value)))
			}
			cfg.Replicated = isReplicated
			l.SetConfig(cfg)
			if err := l.Flush(); err != nil {
				t.Fatal(err)
			}
			name := l.path(logdir.LogName(0))
			intact, err := r.fs.Bytes(name)
			if err == nil {
				err = r.fs.SetBytes(name, bytes.Replace(intact, []byte("=100"), []byte("=900"), 1))
			}
			if err != nil {
				t.Fatal(err)
			}
			read := func(offset int64) ([]byte, error) {
				return l.Read(ReadRequest{Offset: offset, UpTo: math.MaxInt64, MaxBytes: 1 << 20})
			}

			for offset, want := range map[int64]string{0: "first", 2: "last"} {
				got, err := read(offset)
				if err != nil || !bytes.Contains(got, []byte(want)) || bytes.Contains(got, []byte("amount")) {
					t.Errorf("the read at offset %d returns %q, %v; want only the batch with %q", offset, got, err, want)
				}
			}
			if reports != 1 {
				t.Errorf("the read that ends before the corrupt batch has reported it %d times, want once", reports)
			}
			got, err := read(1)
			if _, isDamage := errors.AsType[*segment.Error](err); !isDamage || len(got) > 0 {
				t.Errorf("the read of the corrupt batch returns %q, %v; want only a *segment.Error", got, err)
			}
			if offset, found := l.CorruptBatch(); found == isReplicated || (found && offset != 1) {
				t.Errorf("CorruptBatch = %d, %t; want offset 1, and only without other replicas", offset, found)
			}
		})
	}
}
