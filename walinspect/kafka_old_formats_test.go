package walinspect

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// oldMessage encodes a message of format 0 or 1, as brokers before 0.11 stored them.
func oldMessage(format int8, offset int64) []byte {
	var b []byte
	key, value := []byte(fmt.Sprint("key-", offset)), []byte(fmt.Sprint("value-", offset))
	if format == 0 {
		m := kmsg.MessageV0{Offset: offset, Key: key, Value: value}
		b = m.AppendTo(nil)
	} else {
		m := kmsg.MessageV1{Offset: offset, Magic: 1, Timestamp: 1000 + offset, Key: key, Value: value}
		b = m.AppendTo(nil)
	}
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	binary.BigEndian.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:]))
	return b
}

// indexEntry encodes an entry of an offset index.
func indexEntry(offset, position int) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, uint32(offset)), uint32(position))
}

// oldKafka returns a partition with three message formats: 9 messages in format 0, 9 in format 1, and then batches. The
// old indexes have one entry per append of three messages, with its last offset and its first position.
func oldKafka(t *testing.T) *vfstest.Mem {
	t.Helper()
	m := kafkaFixture(t, 27, true)
	removeSegment(t, m, 0)
	removeSegment(t, m, 9)
	AddSegment(t, m, 18)
	for format, base := range []int64{0, 9} {
		var log, index []byte
		for i := range int64(9) {
			if i == 3 || i == 6 {
				index = append(index, indexEntry(int(i)+2, len(log))...)
			}
			log = append(log, oldMessage(int8(format), base+i)...)
		}
		must(t, vfs.WriteFile(m, kafkaOrders+segment.Log.Name(base), log))
		must(t, vfs.WriteFile(m, kafkaOrders+segment.Index.Name(base), index))
		must(t, vfs.WriteFile(m, kafkaOrders+segment.TimeIndex.Name(base), nil))
	}
	must(t, m.SetBytes(kafkaOrders+segment.EpochFileName, []byte("0\n1\n0 18\n")))
	return m
}

// TestKafkaOldFormats checks that messages in formats 0 and 1 are read, and that damage in them is found.
func TestKafkaOldFormats(t *testing.T) {
	m := oldKafka(t)
	found, sum := verify(t, m, "/kafka", Deep)
	if len(found) != 0 || sum.Records != 27 {
		t.Fatalf("verify returned %+v and the findings %+v, want 27 records and no finding", sum, found)
	}
	got := dumpValues(t, m, "/kafka", Filter{})
	if len(got) != 27 || got[3] != "orders value-3" || got[12] != "orders value-12" || got[26] != "orders value-26" {
		t.Errorf("the dump has %v, want the 27 values of orders in order", got)
	}
	target, err := Open(Options{FS: m, Path: "/kafka"})
	must(t, err)
	_, err = target.Stats(StatsOptions{}, func(s *TopicStats) error {
		if s.Records != 27 || s.Keys.Distinct != 27 {
			t.Errorf("Stats reports %+v, want 27 records with 27 distinct keys", s)
		}
		return nil
	})
	must(t, err)
	_, err = target.Scan(func(e *Entry) error {
		if strings.HasSuffix(e.File, ".log") && (e.Note != "" || *e.LastOffset-*e.FirstOffset != 8) {
			t.Errorf("Scan lists the segment %+v, want 9 offsets and no note", e)
		}
		return nil
	})
	must(t, err)
	size := int64(len(oldMessage(0, 0)))
	must(t, m.Flip(kafkaOrders+segment.Log.Name(0), 4*size+30, 1))
	found, sum = verify(t, m, "/kafka", Default)
	if len(found) != 1 || sum.Records != 26 || *found[0].FirstOffset != 4 || *found[0].LastOffset != 4 ||
		found[0].Offset != 4*size || found[0].Length != size {
		t.Errorf("with a corrupt message, verify returned %+v and the findings %+v, "+
			"want 26 records and one finding for offset 4, of %d bytes at byte %d", sum, found, size, 4*size)
	}
}

// TestKafkaOldIndexes checks that index entries of older Kafka releases are accepted and invalid entries are reported.
func TestKafkaOldIndexes(t *testing.T) {
	one := len(logBatch(t, 0))
	relative := func(ms int64, offset int) []byte {
		return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, uint64(ms)), uint32(offset))
	}
	for _, c := range []struct {
		what        string
		index, time []byte
		want        int
	}{
		{"an entry for each batch", slices.Concat(indexEntry(5, one), indexEntry(8, 2*one)), relative(1008, 8), 0},
		{"a follower's append of two batches", indexEntry(8, one), relative(1008, 8), 0},
		{"the time of a record inside a batch", indexEntry(5, one), relative(1005, 5), 0},
		{"an append that ends inside a batch", indexEntry(7, one), relative(1008, 8), 1},
		{"a position inside a batch", indexEntry(8, one+1), relative(1008, 8), 1},
		{"a time that no record has", indexEntry(8, one), relative(1005, 4), 1},
	} {
		m := kafkaFixture(t, 18, true)
		must(t, m.SetBytes(kafkaOrders+segment.Index.Name(0), c.index))
		must(t, m.SetBytes(kafkaOrders+segment.TimeIndex.Name(0), c.time))
		if found, _ := verify(t, m, "/kafka", Default); len(found) != c.want {
			t.Errorf("%s: verify found %+v, want %d findings", c.what, found, c.want)
		}
	}
	// The record with the highest timestamp is not the last one in its batch.
	b := batch.NewBuilder(batch.None)
	for _, ms := range []int64{5, 9, 7} {
		b.Append(ms, nil, []byte("v"), nil)
	}
	raw, err := b.Bytes(0, 0, batch.NoProducerID, -1, -1)
	must(t, err)
	m := kafkaFixture(t, 0, false)
	removeSegment(t, m, 9)
	must(t, m.SetBytes(kafkaOrders+segment.Log.Name(0), raw))
	must(t, m.SetBytes(kafkaOrders+segment.Index.Name(0), nil))
	must(t, m.SetBytes(kafkaOrders+segment.TimeIndex.Name(0), relative(9, 1)))
	if found, _ := verify(t, m, "/kafka", Default); len(found) != 0 {
		t.Errorf("the time of a record inside a batch: %+v", found)
	}
}

// TestKafkaPreallocated covers the zeros that log.preallocate=true leaves after the last batch when the broker is
// killed.
func TestKafkaPreallocated(t *testing.T) {
	m := kafkaFixture(t, 18, false)
	log := kafkaOrders + segment.Log.Name(9)
	text, err := m.Bytes(log)
	must(t, err)
	must(t, m.SetBytes(log, append(slices.Clone(text), make([]byte, 100_000)...)))
	found, sum := verify(t, m, "/kafka", Default)
	if sum.Verdict != finding.Clean || len(found) != 1 || !strings.Contains(found[0].Evidence, "zero bytes") ||
		found[0].Offset != int64(len(text)) || sum.Records != 18 {
		t.Errorf("verify returned %+v and the findings %+v, "+
			"want a clean verdict, 18 records and one finding about zero bytes from byte %d", sum, found, len(text))
	}
	must(t, m.SetBytes(log, append(text[:2*len(text)/3], make([]byte, 100_000)...))) // the last batch was not written
	if found, sum := verify(t, m, "/kafka", Default); sum.Verdict != finding.Corrupt ||
		sum.Findings[finding.Corrupt] != 1 {
		t.Errorf("without the last batch, verify returned %+v and the findings %+v, "+
			"want the verdict corrupt and one such finding", sum, found)
	}
}
