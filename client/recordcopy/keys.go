package recordcopy

import (
	"fmt"
	"hash/maphash"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// A key takes about 100 bytes.
const (
	recentKeys = 50_000
	maxKeys    = 5_000_000
)

var hashSeed = maphash.MakeSeed()

func hashKey(key []byte) uint64 { return maphash.Bytes(hashSeed, key) }

// version is a value of a key, and its time.
type version struct {
	timeMs int64
	value  uint64 // a hash; 0 for a tombstone
}

func newVersion(r *kgo.Record, timeMs int64) version {
	if r.Value == nil {
		return version{timeMs, 0}
	}
	return version{timeMs, maphash.Bytes(hashSeed, r.Value)}
}

// mayRevert reports whether v may be older than the different value that it replaces.
func (v version) mayRevert(replaced version) bool {
	return v.value != replaced.value && v.timeMs <= replaced.timeMs
}

// keyUse describes the records of a run with one key in one partition of the source.
type keyUse struct {
	source, target     int32 // partitions
	firstOffset        int64
	oldestMs, newestMs int64
	last               version
}

// keyTable has the recent keys of a run, which are enough to check the order of a source whose timestamps mostly rise.
// For the other keys, it names the suspects that a second table must keep.
type keyTable struct {
	only        map[uint64]bool // the keys to keep; nil for the recent ones
	merges      bool
	suspectsAll bool
	uses, older map[uint64][]keyUse // by the hash of the key; the use of its last record is last
	// These are the newest timestamps in uses and older, and of the keys that have been forgotten.
	usesMs, olderMs, forgottenMs int64

	isPartial   bool            // uses lacks keys
	suspects    map[uint64]bool // the keys with a record that is older than a forgotten one
	reordered   keySet
	spread      keySet // the keys that go to several partitions
	oldestMs    int64
	firstOffset map[int32]int64 // of a record with a key, by partition of the source
}

func newKeyTable(only map[uint64]bool, merges bool) *keyTable {
	return &keyTable{
		only: only, merges: merges, uses: map[uint64][]keyUse{}, isPartial: only != nil, suspects: map[uint64]bool{},
		usesMs: math.MinInt64, olderMs: math.MinInt64, forgottenMs: math.MinInt64, oldestMs: math.MaxInt64,
		firstOffset: map[int32]int64{},
	}
}

// add adds the next record of the run, which has a key.
func (t *keyTable) add(r outgoing) error {
	hash, from := hashKey(r.Key), r.origin
	switch {
	case t.only != nil && !t.only[hash]:
		return nil
	case t.suspectsAll && len(t.suspects) == maxKeys:
		return exit.Refusedf("the run has more than %s keys, so it cannot check that each goes to only one partition "+
			"of the compacted target; let a partitioner place them, or pass --accept split", humanize.Thousands(maxKeys))
	case len(t.uses) == maxKeys || len(t.suspects) == maxKeys:
		return exit.Refusedf("the run would have to compare more than %s keys in order to check their order; copy "+
			"the records in several runs with --count %d", humanize.Thousands(maxKeys), maxKeys-1)
	case len(t.uses) == recentKeys && t.only == nil:
		t.forgottenMs, t.olderMs = t.olderMs, t.usesMs
		t.older, t.uses, t.isPartial = t.uses, make(map[uint64][]keyUse, recentKeys), true
	}
	uses := t.uses[hash]
	isNewer := func(u keyUse) bool { return u.source != from.partition && u.newestMs > from.timeMs }
	if t.merges && (slices.ContainsFunc(uses, isNewer) || slices.ContainsFunc(t.older[hash], isNewer)) {
		t.reordered.add(hash, from.partition, from.offset)
	}
	if t.suspectsAll || (t.merges && from.timeMs < t.forgottenMs) {
		t.suspects[hash] = true
	}
	isElsewhere := func(u keyUse) bool { return u.target != r.Partition }
	if slices.ContainsFunc(uses, isElsewhere) || slices.ContainsFunc(t.older[hash], isElsewhere) {
		t.spread.add(hash, from.partition, from.offset)
	}
	use := keyUse{source: from.partition, firstOffset: from.offset, oldestMs: from.timeMs, newestMs: from.timeMs}
	if i := slices.IndexFunc(uses, func(u keyUse) bool { return u.source == from.partition }); i >= 0 {
		use = uses[i]
		uses = slices.Delete(uses, i, i+1)
	}
	use.target, use.last = r.Partition, newVersion(r.Record, from.timeMs)
	use.oldestMs, use.newestMs = min(use.oldestMs, from.timeMs), max(use.newestMs, from.timeMs)
	t.uses[hash] = append(uses, use)
	t.usesMs, t.oldestMs = max(t.usesMs, from.timeMs), min(t.oldestMs, from.timeMs)
	if _, isKnown := t.firstOffset[from.partition]; !isKnown {
		t.firstOffset[from.partition] = from.offset
	}
	return nil
}

// hasOlder reports whether the run has a record of a key that comes before the given one in the source.
func (t *keyTable) hasOlder(hash uint64, than origin) bool {
	return slices.ContainsFunc(t.uses[hash], func(u keyUse) bool {
		if u.source == than.partition {
			return u.firstOffset < than.offset
		}
		return t.merges && u.oldestMs < than.timeMs
	})
}

// keySet counts keys, and knows where the first one is. The zero value is empty.
type keySet struct {
	hashes    map[uint64]bool
	partition int32
	offset    int64
}

func (s *keySet) add(hash uint64, partition int32, offset int64) {
	if s.hashes == nil {
		*s = keySet{map[uint64]bool{}, partition, offset}
	}
	s.hashes[hash] = true
}

func (s *keySet) count() int64 { return int64(len(s.hashes)) }

// describe names a record in place of a key, which may be binary or personal.
func (s *keySet) describe(topic string) string {
	return fmt.Sprintf("%s (such as that of offset %d of %s-%d)", humanize.Count(s.count(), "key"), s.offset, topic,
		s.partition)
}
