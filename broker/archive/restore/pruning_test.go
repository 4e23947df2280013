package restore

import (
	"errors"
	"testing"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
)

// runAndMaintain takes points, and regularly does the maintenance that is due.
func (s *source) runAndMaintain(points int, each func()) {
	m := &archive.Maintainer{Store: s.store, Writer: archive.NewWriterID(), Now: firstPointTime.UTC}
	for i := range points {
		each()
		s.point()
		if i%20 == 19 {
			must(0, m.Run(s.t.Context(), s.draft.Clone(), s.draft.AddMaintenance))
		}
	}
}

// The archive is merged and pruned between the plan of a restore and its fill. The restore is exact while its point is
// in the window. After that it fails, and does not end with a part of the records.
func TestRestoreOutlastsPruning(t *testing.T) {
	s := newSource(t, "orders")
	s.elapsed, s.window = 5*time.Minute, 30*time.Hour
	s.runAndMaintain(3, func() { s.produce("orders", noProducer, "old") })
	plan := must(s.prepare("", 0))
	early, late := must(Load(t.Context(), s.store, plan.Source)), must(Load(t.Context(), s.store, plan.Source))
	packs := must(s.store.List(t.Context(), "packs/"))
	packs = must(s.store.List(t.Context(), packs[0].Name))

	s.runAndMaintain(300, func() { s.produce("orders", noProducer, "new") })
	if _, err := s.store.Get(t.Context(), packs[0].Name, 0, 1); !errors.Is(err, store.ErrNotFound) {
		t.Fatalf("the first pack was not merged: %v", err)
	}
	n := newNode(t, plan, false)
	if err := early.Fill(t.Context(), n.targets, FillOptions{}); err != nil {
		t.Fatal(err)
	}
	n.check(t, "orders", "0:old 1:old 2:old")

	s.logs["orders"].start = s.logs["orders"].end
	s.runAndMaintain(600, func() {})
	n = newNode(t, plan, false)
	if err := late.Fill(t.Context(), n.targets, FillOptions{}); !errors.Is(err, archive.ErrNoPoint) {
		t.Errorf("a fill after the point has left the window: %v", err)
	}
	if _, err := Load(t.Context(), s.store, plan.Source); !errors.Is(err, archive.ErrNoPoint) {
		t.Errorf("a restart after the point has left the window: %v", err)
	}
}
