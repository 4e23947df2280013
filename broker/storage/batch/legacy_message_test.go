package batch

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"
)

// oldMessage encodes a message of format 0 or 1.
func oldMessage(magic byte, offset, ms int64, attributes byte, key, value []byte) []byte {
	be := binary.BigEndian
	b := be.AppendUint64(nil, uint64(offset))
	b = append(b, 0, 0, 0, 0, 0, 0, 0, 0, magic, attributes)
	if magic == 1 {
		b = be.AppendUint64(b, uint64(ms))
	}
	for _, f := range [][]byte{key, value} {
		n := int32(len(f))
		if f == nil {
			n = -1
		}
		b = append(be.AppendUint32(b, uint32(n)), f...)
	}
	be.PutUint32(b[8:], uint32(len(b)-12))
	be.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:]))
	return b
}

// readMessage lists the records of a message.
func readMessage(t *testing.T, b []byte) (h Header, got []string) {
	t.Helper()
	h, raw, err := FromMessage(b, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := CheckStored(raw); err != nil {
		t.Fatal(err)
	}
	if err := CheckRecords(raw, 1<<20); err != nil {
		t.Error(err)
	}
	err = Records(raw, 1<<20, func(r Record) error {
		got = append(got, fmt.Sprintf("%d@%d %q=%q", r.Offset, r.Timestamp, r.Key, r.Value))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return h, got
}

// TestMessages reads both old formats, plain and compressed: offsets are absolute in format 0, and relative in a
// compressed message of format 1.
func TestMessages(t *testing.T) {
	if h, got := readMessage(t, oldMessage(0, 7, 0, 0, nil, []byte("v"))); !slices.Equal(got,
		[]string{`7@-1 ""="v"`}) || h.Magic != 0 || h.Size() != MinMessageSize+1 {
		t.Errorf("a message with magic 0 reads as %+v with the records %q; "+
			"want magic 0, size %d, and value v at offset 7 without a timestamp", h, got, MinMessageSize+1)
	}
	if h, got := readMessage(t, oldMessage(1, 7, 1234, 0, []byte("k"), nil)); !slices.Equal(got,
		[]string{`7@1234 "k"=""`}) || h.Magic != 1 {
		t.Errorf("a message with magic 1 reads as %+v with the records %q; "+
			"want magic 1, and key k at offset 7 with timestamp 1234", h, got)
	}
	for _, codec := range []Codec{Gzip, Snappy, LZ4} {
		for magic, offsets := range [][]int64{{40, 42, 43}, {0, 2, 3}} { // one offset was removed by compaction
			var inside []byte
			for i, o := range offsets {
				inside = append(inside, oldMessage(byte(magic), o, int64(100+i), 0, []byte{'a' + byte(i)},
					[]byte("v"))...)
			}
			value, err := compress(codec, DefaultLevel, nil, inside)
			if err != nil {
				t.Fatal(err)
			}
			want := []string{`40@100 "a"="v"`, `42@101 "b"="v"`, `43@102 "c"="v"`}
			if magic == 0 {
				want = []string{`40@-1 "a"="v"`, `42@-1 "b"="v"`, `43@-1 "c"="v"`}
			}
			b := oldMessage(byte(magic), 43, 102, byte(codec), nil, value)
			h, got := readMessage(t, append(b, "what follows"...))
			if !slices.Equal(got, want) || h.Codec() != codec || h.Size() != len(b) || h.BaseOffset != 40 ||
				h.LastOffset() != 43 || h.Count != 3 {
				t.Errorf("%s in format %d: %+v %v", codec, magic, h, got)
			}
		}
	}
}

// TestMessageDamage checks that every truncation and every bit flip is detected, except in the offset, which no
// checksum covers.
func TestMessageDamage(t *testing.T) {
	for magic := range byte(2) {
		whole := oldMessage(magic, 7, 1234, 0, []byte("key"), []byte("value"))
		for at := 8; at < len(whole); at++ {
			b := slices.Clone(whole)
			b[at] ^= 1
			var bad *Error
			if _, _, err := FromMessage(b, 1<<20); !errors.As(err, &bad) {
				t.Errorf("format %d, byte %d: %v", magic, at, err)
			}
		}
		for n := range whole {
			if _, _, err := FromMessage(whole[:n], 1<<20); err == nil {
				t.Errorf("format %d truncated at %d is accepted", magic, n)
			}
		}
	}
}

func FuzzFromMessage(f *testing.F) {
	for magic := range byte(2) {
		f.Add(oldMessage(magic, 7, 1234, 0, []byte("key"), []byte("value")))
		f.Add(oldMessage(magic, 7, 1234, byte(LZ4), nil, []byte("value")))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) >= MinMessageSize { // a valid CRC lets the input reach the decoder
			if size := MessageSize(b); IsMessage(b) && size <= len(b) {
				binary.BigEndian.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:size]))
			}
		}
		if h, raw, err := FromMessage(b, 1<<16); err == nil {
			if _, err := CheckStored(raw); err != nil || h.Size() > len(b) {
				t.Errorf("FromMessage converted %d bytes to %+v, for which CheckStored returns %v; "+
					"want a valid batch, and a message size within the input", len(b), h, err)
			}
		}
	})
}
