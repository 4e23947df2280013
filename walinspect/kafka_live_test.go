package walinspect

import (
	"path/filepath"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// busyFS simulates a running broker: it calls act when the named file is first opened.
type busyFS struct {
	vfs.FS
	name string
	act  func()
}

func (b *busyFS) OpenFile(name string, flag int) (vfs.File, error) {
	if act := b.act; act != nil && filepath.Base(name) == b.name {
		b.act = nil
		act()
	}
	return b.FS.OpenFile(name, flag)
}

// TestKafkaRuns checks that segments which a broker creates or deletes during the read are not reported as damage.
func TestKafkaRuns(t *testing.T) {
	for what, act := range map[string]func(m *vfstest.Mem){
		"begins a segment": func(m *vfstest.Mem) {
			AddSegment(t, m, 18)
			must(t, vfs.WriteFile(m, kafkaOrders+segment.Snapshot.Name(18), segment.EncodeSnapshot(nil)))
			AddSegment(t, m, 27)
			must(t, vfs.WriteFile(m, kafkaOrders+segment.Snapshot.Name(27), segment.EncodeSnapshot(nil)))
		},
		"deletes a segment": func(m *vfstest.Mem) { removeSegment(t, m, 0) },
	} {
		m := kafkaFixture(t, 0, false)
		busy := &busyFS{FS: m, name: segment.Log.Name(0), act: func() { act(m) }}
		if found, sum := verify(t, busy, "/kafka", Default); sum.Verdict != finding.Clean || len(found) != 0 ||
			busy.act != nil {
			t.Errorf("while Kafka %s (happened: %t), verify returned %+v and the findings %+v, "+
				"want a clean verdict and no finding", what, busy.act == nil, sum, found)
		}
	}
}

// TestKafkaBeginMoves covers a broker that has deleted a segment and updates its epoch file only during the read.
func TestKafkaBeginMoves(t *testing.T) {
	m := kafkaFixture(t, 18, false)
	removeSegment(t, m, 0)
	busy := &busyFS{
		FS: m, name: segment.Log.Name(9), act: func() {
			must(t, m.SetBytes(kafkaOrders+segment.EpochFileName, []byte("0\n1\n0 9\n")))
		},
	}
	if found, sum := verify(t, busy, "/kafka", Default); sum.Verdict != finding.Clean || len(found) != 0 ||
		busy.act != nil {
		t.Errorf("while the log start moves (happened: %t), verify returned %+v and the findings %+v, "+
			"want a clean verdict and no finding", busy.act == nil, sum, found)
	}
}
