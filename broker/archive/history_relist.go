package archive

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"time"

	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/internal/ident"
)

// StoredHistory has the history packs in a store, whether or not a manifest lists them.
type StoredHistory map[ident.TopicPartition][]store.Entry

// ListHistory lists the history packs in a store.
func ListHistory(ctx context.Context, s store.Store) (StoredHistory, error) {
	dirs, err := s.List(ctx, historyDir)
	stored := StoredHistory{}
	for _, dir := range dirs {
		if dir.Name[len(dir.Name)-1] != '/' {
			continue
		}
		entries, err := s.List(ctx, dir.Name)
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if id, _, ok := ParseHistoryName(e.Name); ok {
				stored[id] = append(stored[id], e)
			}
		}
	}
	return stored, err
}

// Missing returns the parts of a range for which a history has no pack that is in the store.
func (s StoredHistory) Missing(h History, r Range) []Range {
	exists := map[string]bool{}
	for _, e := range s[h.ID] {
		exists[e.Name] = true
	}
	h.Packs = slices.DeleteFunc(slices.Clone(h.Packs), func(p *archivepb.HistoryPack) bool { return !exists[p.Name] })
	return h.Holes(r)
}

// FindMissingHistory is StoredHistory.Missing for a listing of one partition's packs.
func (a *Archive) FindMissingHistory(ctx context.Context, id ident.TopicPartition, r Range) ([]Range, error) {
	entries, err := a.Store.List(ctx, historyDirOf(id))
	if err != nil {
		return nil, err
	}
	return StoredHistory{id: entries}.Missing(a.History(id), r), nil
}

// UnlistedPacks describes the packs of a partition that the catalog does not know by their own tables. It omits
// damaged ones. keyID is recorded in the entries.
//
// The latest uploads come first, because a cluster that was rolled back uses its offsets and leader epochs again.
func (a *Archive) UnlistedPacks(
	ctx context.Context, stored StoredHistory, id ident.TopicPartition, keyID uint64,
) (packs []*archivepb.HistoryPack, _ error) {
	isKnown := map[string]bool{}
	for _, p := range slices.Concat(a.histories[id].GetCurrent(), a.histories[id].GetRetired()) {
		isKnown[p.Name] = true
	}
	for _, r := range a.state.Released {
		isKnown[r.Name] = true
	}
	written := map[string]time.Time{}
	for _, e := range stored[id] {
		written[e.Name] = e.Modified
		if isKnown[e.Name] {
			continue
		}
		if p, err := describePack(ctx, a.Store, e, keyID); err == nil {
			packs = append(packs, p)
		} else if !IsDamage(err) {
			return nil, err
		}
	}
	slices.SortFunc(packs, func(p, q *archivepb.HistoryPack) int {
		return cmp.Or(written[q.Name].Compare(written[p.Name]),
			cmp.Compare(epochIn(q, q.End-1), epochIn(p, p.End-1)), cmp.Compare(p.First, q.First))
	})
	return packs, nil
}

// maxEncryptionOverhead is more than encryption adds to a pack.
const maxEncryptionOverhead = 128 << 10

// describePack returns the entry of a history pack of which only the listing is known.
func describePack(ctx context.Context, s store.Store, e store.Entry, keyID uint64) (*archivepb.HistoryPack, error) {
	from := max(e.Size-maxEncryptionOverhead, 0)
	tail, err := s.Get(ctx, e.Name, from, store.ToEnd)
	if err != nil {
		return nil, err
	}
	object := &archivepb.Pack{Name: e.Name, Size: from + int64(len(tail)), RowsPosition: -1}
	if len(tail) >= trailerSize {
		object.RowsPosition = object.Size - trailerSize - int64(binary.BigEndian.Uint32(tail[len(tail)-trailerSize:]))
	}
	if object.RowsPosition < 0 {
		return nil, corruptf("the length of its rows is wrong")
	}
	rows, err := getRows(ctx, s, object)
	if len(rows) == 0 {
		return nil, cmp.Or(err, corruptf("it has no rows"))
	}
	_, offsets, _ := ParseHistoryName(e.Name)
	return newHistoryPack(object, rows, offsets.End, keyID), nil
}

// RetiredPacks returns the retired packs of a history that have not left the window, the latest first.
func (c *Catalog) RetiredPacks(id ident.TopicPartition) []*archivepb.HistoryPack {
	packs := slices.Clone(c.histories[id].GetRetired())
	slices.Reverse(packs)
	return packs
}

// HasHistoryEnded reports whether a manifest has recorded the end of a history.
func (c *Catalog) HasHistoryEnded(id ident.TopicPartition) bool { return c.histories[id].GetEnded() }

// Fill returns the history with its holes in a range filled from other packs, of which earlier ones take precedence. A
// pack counts only if its leader epochs lie between those of its neighbours.
func (h History) Fill(r Range, candidates []*archivepb.HistoryPack) History {
	h.Packs = slices.Clone(h.Packs)
	for _, p := range candidates {
		for _, hole := range h.Holes(Range{max(p.First, r.First), min(p.End, r.End)}) {
			i := len(h.Packs) - len(h.From(hole.First))
			isTooOld := i > 0 && epochIn(p, hole.First) < h.EpochAt(h.Packs[i-1].End-1)
			isTooNew := i < len(h.Packs) && epochIn(p, hole.End-1) > h.EpochAt(h.Packs[i].First)
			if !isTooOld && !isTooNew {
				h.Packs = slices.Insert(h.Packs, i, clipPack(p, hole))
			}
		}
	}
	return h
}
