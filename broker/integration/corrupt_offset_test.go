package integration

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"testing"

	"chronik.dev/chronik/broker/brokertest"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// errEmptyRead means that a read before the log end returned neither records nor an error.
var errEmptyRead = errors.New("the read returned nothing")

// Kafka's CRC does not cover the base offset of a batch. A flipped bit in that field must lead to an error, and never
// to a wrong offset or a gap.
func TestFlippedOffsets(t *testing.T) { simulate(t, testFlippedOffsets) }

func testFlippedOffsets(t *testing.T) {
	mem := vfstest.NewMem(1)
	b := startBroker(t, mem, nil)
	l := mustCreate(t, b, "t")
	const records = 12
	for i := range records {
		if err := <-produce(t, b, l, 100+i); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.Storage().Checkpoint(); err != nil {
		t.Fatal(err)
	}
	const name = "data/topics/t-0/00000000000000000000.log"
	data, err := mem.Bytes(name)
	if err != nil {
		t.Fatal(err)
	}
	data = bytes.Clone(data)
	var positions []int
	for at := 0; at < len(data); {
		h, err := batch.Parse(data[at:])
		if err != nil {
			t.Fatal(err)
		}
		positions = append(positions, at)
		at += h.Size()
	}
	for _, k := range []int{0, 5, records - 1} {
		for _, bit := range []int{0, 1, 2, 3, 8, 31, 40, 62, 63} {
			disk := mem.Kill()
			bad := bytes.Clone(data)
			binary.BigEndian.PutUint64(bad[positions[k]:], uint64(k)^1<<bit)
			if err := disk.SetBytes(name, bad); err != nil {
				t.Fatal(err)
			}
			n, err := openBroker(t, disk)
			if err != nil {
				continue // the corruption was detected at startup
			}
			failOnError(t, n.Register(t.Context()))
			if got, err := readOffsets(n, "t"); err == nil || errors.Is(err, errEmptyRead) {
				t.Errorf("batch %d, bit %d: served %v without reporting the corruption: %v", k, bit, got, err)
			} else if fmt.Sprint(got) != fmt.Sprint([]int64{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11}[:len(got)]) {
				t.Errorf("batch %d, bit %d: served %v, then %v", k, bit, got, err)
			}
			n.PowerOff() // the log is corrupt, so the directory is not verified
		}
	}
}

// readOffsets returns the offsets of partition 0 of a topic, from its start to its end or to the first error.
func readOffsets(b *brokertest.Node, topic string) (offsets []int64, err error) {
	l, err := b.Log(topic, 0)
	if err != nil {
		return nil, err
	}
	for at := l.LocalStart(); at < l.LogEnd(); {
		data, err := l.Read(partition.ReadRequest{Offset: at, UpTo: math.MaxInt64, MaxBytes: 1000, AtLeastOne: true})
		if err != nil {
			return offsets, err
		}
		if len(data) == 0 {
			return offsets, fmt.Errorf("%w at offset %d, but the log ends at %d", errEmptyRead, at, l.LogEnd())
		}
		if err := batch.Each(data, func(h batch.Header, _ []byte) error {
			for o := h.BaseOffset; o <= h.LastOffset(); o++ {
				offsets = append(offsets, o)
			}
			at = h.LastOffset() + 1
			return nil
		}); err != nil {
			return offsets, err
		}
	}
	return offsets, nil
}
