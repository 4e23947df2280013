package segment

import (
	"bytes"
	"hash/crc32"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
)

func TestSumsDecodePastDamage(t *testing.T) {
	var sums []Sum
	for i := range 10 {
		sums = append(sums, Sum{
			Log, 0, int64(i) * 100, int64(i)*100 + 100, crc32.Checksum([]byte{byte(i)}, batch.Castagnoli),
		})
	}
	good := EncodeSums(sums)
	if got, end, faults := DecodeSums(good); !slices.Equal(got, sums) || end != 10*SumSize || len(faults) > 0 {
		t.Fatalf("DecodeSums = %v, %d, %v; want %v, %d and no fault", got, end, faults, sums, 10*SumSize)
	}
	for i := range good {
		b := bytes.Clone(good)
		b[i] ^= 0x04
		got, _, faults := DecodeSums(b)
		if len(got) != 9 || len(faults) != 1 || faults[0].Offset != int64(i/SumSize*SumSize) {
			t.Fatalf("flip of byte %d: %d entries, faults %v", i, len(got), faults)
		}
	}
	torn := append(bytes.Clone(good), make([]byte, 50)...)
	if got, end, faults := DecodeSums(torn); len(got) != 10 || end != 10*SumSize || len(faults) != 2 {
		t.Fatalf("with a torn end, DecodeSums returned %d entries, end %d and the faults %v; "+
			"want 10, %d and two faults", len(got), end, faults, 10*SumSize)
	}
	newer := Sum{Log, 0, 0, 1, 0}
	b := newer.append(nil)
	b[0] = 2
	b = append(b[:32], 0, 0, 0, 0)
	putCRC(b)
	if _, _, faults := DecodeSums(b); len(faults) != 1 || faults[0].Code != finding.BadVersion {
		t.Errorf("an entry of version 2 decodes with the faults %v, want one BadVersion", faults)
	}
}

// putCRC recomputes the CRC of an entry.
func putCRC(b []byte) {
	c := crc32.Checksum(b[:32], batch.Castagnoli)
	b[32], b[33], b[34], b[35] = byte(c>>24), byte(c>>16), byte(c>>8), byte(c)
}
