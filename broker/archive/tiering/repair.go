package tiering

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
)

// repairRounds is how many rounds pass before a leader looks for lost records again.
const repairRounds = 30

type repairProgress struct {
	suspects map[string]bool // the packs that may be damaged
	reported map[string]bool // the damaged objects in the catalog, which have been suspects
	lost     []archive.Range // what the last attempt could not find
	retryAt  time.Time
}

// repair writes the damaged packs and the holes of a history again. That includes a hole between the history and the
// replica, which a recovery can leave.
func (t *task) repair() error {
	needed := archive.Range{First: t.state.Start, End: max(t.state.End, t.log.LocalStart())}
	if end := t.listedUpTo(archive.Range{First: t.state.End, End: needed.End}); end > t.state.End {
		t.proposeEnd(t.state.End, end)
	}
	t.collectSuspects()
	broken := t.head.Holes(needed)
	if len(broken)+len(t.suspects) == 0 {
		t.lost = nil
		return nil
	}
	accepted := t.health.acceptedLoss(t.id)
	if t.awaitsCopies || (time.Now().Before(t.retryAt) && len(accepted) == 0) || t.isOutOfTime() {
		return nil
	}
	c, err := t.newCopier(true)
	if err != nil {
		return err
	}
	damaged, err := t.confirmSuspects(needed)
	if err != nil {
		return err
	}
	broken = append(broken, damaged...)
	slices.SortFunc(broken, func(a, b archive.Range) int { return cmp.Compare(a.First, b.First) })
	for _, r := range broken {
		if done, err := c.copyRange(r); done < r.End {
			return err
		}
	}
	return t.settleMissing(c.missing, accepted)
}

// collectSuspects adds the damage that reads and the archive's check have found.
func (t *task) collectSuspects() {
	names, previous := t.health.takeDamage(t.id), t.reported
	t.reported = nil
	for _, d := range t.damage {
		if id, _, ok := archive.ParseHistoryName(d.Name); !ok || id != t.id {
			continue
		}
		t.reported = addName(t.reported, d.Name)
		if !previous[d.Name] {
			names = addName(names, d.Name)
		}
	}
	for name := range names {
		if !t.suspects[name] {
			t.suspects = addName(t.suspects, name)
			t.retryAt = time.Time{}
		}
	}
}

func addName(names map[string]bool, name string) map[string]bool {
	if names == nil {
		names = map[string]bool{}
	}
	names[name] = true
	return names
}

// confirmSuspects reads the suspects that a range needs, and returns the offsets of those that are damaged.
func (t *task) confirmSuspects(needed archive.Range) (damaged []archive.Range, _ error) {
	var confirmed map[string]bool
	for _, pack := range t.head.Within(needed) {
		if !t.suspects[pack.Name] {
			continue
		}
		switch err := archive.CheckHistoryPack(t.ctx, t.archiver.Store, pack); {
		case archive.IsCertainDamage(err):
			confirmed = addName(confirmed, pack.Name)
			damaged = append(damaged, archive.Range{First: pack.First, End: pack.End})
			if len(t.lost) == 0 {
				t.Logger.Warn("a history pack is damaged; writing it again", "partition", t.log.Name(), "error", err)
			}
		case err != nil:
			return nil, err
		}
	}
	t.suspects = confirmed
	return damaged, nil
}

// settleMissing replaces the ranges whose loss an operator has accepted with packs without records, and reports the
// others.
func (t *task) settleMissing(missing, accepted []archive.Range) error {
	var lost []archive.Range
	for _, whole := range missing {
		r := archive.Range{First: max(whole.First, t.state.Start), End: whole.End}
		isAccepted := func(a archive.Range) bool { return a.First <= r.First && r.End <= a.End }
		switch {
		case r.First >= r.End:
		case slices.ContainsFunc(accepted, isAccepted):
			// The deleted offsets are replaced too, or the damaged object would stay in the catalog.
			if err := t.discard(whole); err != nil {
				return err
			}
		default:
			lost = append(lost, r)
		}
	}
	t.lost = lost
	t.retryAt = time.Time{}
	if len(missing) > 0 {
		t.retryAt = time.Now().Add(repairRounds * t.archiver.Timing.Point)
	}
	if len(accepted) > 0 {
		t.health.clearAccepted(t.id)
	}
	return nil
}

func (t *task) discard(r archive.Range) error {
	// The epochs stay, so that no consumer takes the loss for a truncation.
	epochs := []logstate.EpochEntry{{Epoch: max(t.head.EpochAt(r.First), t.head.EpochAt(r.First-1), 0), Start: r.First}}
	for next := t.head.EpochEnd(r, epochs[0].Epoch); next < r.End; next = t.head.EpochEnd(r, t.head.EpochAt(next)) {
		epochs = append(epochs, logstate.EpochEntry{Epoch: t.head.EpochAt(next), Start: next})
	}
	if err := t.builder.Add(archive.Block{ID: t.id, Range: r, Epochs: epochs}); err != nil {
		return err
	}
	if _, err := t.putPack(true); err != nil {
		return err
	}
	message := fmt.Sprintf("partition %s continues without the offsets %d to %d, which the archive has lost",
		t.log.Name(), r.First, r.End-1)
	t.Logger.Error(message)
	t.Incidents.Append(datadir.Incident{
		Class: datadir.Truncated, Topic: t.topic.Name, TopicID: ident.Hex(t.topic.ID), Partition: t.id.Partition,
		FirstOffset: r.First, LastOffset: r.End - 1, Reason: "damaged history", Message: message,
		Next: node.StatusCommand,
	})
	return nil
}
