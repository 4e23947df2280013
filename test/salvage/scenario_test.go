package salvage

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
)

// scenario is everything that one seed determines: what was written, the replicas, and their damage.
type scenario struct {
	seed     uint64
	rng      *rand.Rand
	config   logstate.Config
	node     *nodeTemplate
	written  []*entry         // the history of the first replica, before compaction
	byOffset map[int64]*entry // of written, for each of their offsets
	replicas []*replica       // the first one has the entire history, and is the one that the tools repair
	faults   []fault
	// indexDamaged means that a fault has hit an offset index.
	indexDamaged bool
}

// replica is the log of one broker.
type replica struct {
	number        int
	kind          string   // "complete", "lagging" or "diverged"
	written       []*entry // before compaction
	segments      []*logSegment
	start, end    int64
	highWatermark int64
	commonEnd     int64          // where it diverges from the first replica, or ends
	cleanedBelow  int64          // the cleaner's checkpoint, or 0
	compacted     map[int64]bool // offsets of the records that the cleaner has removed
	cleanShutdown bool

	state logstate.State // in a checkpoint of chronik
	files []*file
	// lostCheckpoints is the number of damaged copies of chronik's checkpoint.
	lostCheckpoints int
}

// logSegment is one segment of a replica.
type logSegment struct {
	base    int64
	entries []*entry
	log     *file
}

// newScenario generates a partition and applies faults to it. If faults is negative, the seed decides their number.
func newScenario(seed uint64, faults int) *scenario {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := &scenario{seed: seed, rng: rng, config: logstate.DefaultConfig(), byOffset: map[int64]*entry{}}
	drawn := pick(rng, 1, 1, 2, 2+rng.IntN(4), 2+rng.IntN(10), 6+rng.IntN(45))
	if faults < 0 {
		faults = drawn
	}
	s.config.Compact = chance(rng, 25)
	s.config.Delete = !s.config.Compact
	s.config.SegmentBytes = pick[int64](rng, 2000, 3500, 6000)
	s.config.IndexIntervalBytes = pick[int32](rng, 1, 300, 1000, 4096)
	s.node = nodeTemplates()[s.config.Compact]

	main, forks := generateHistory(rng, 25+rng.IntN(25)+drawn/2)
	s.written = main.entries
	for _, e := range s.written {
		for offset := e.BaseOffset; offset <= e.LastOffset(); offset++ {
			s.byOffset[offset] = e
		}
	}
	start := s.written[0].BaseOffset
	if !s.config.Compact && chance(rng, 15) { // DeleteRecords
		start += rng.Int64N(4)
	}
	for number := range pick(rng, 1, 1, 2, 3, 3) {
		r := s.newReplica(number, start, forks)
		r.split(rng, s.config.SegmentBytes)
		if s.config.Compact {
			r.compact(rng)
		}
		r.writeFiles(s)
		s.replicas = append(s.replicas, r)
	}
	for len(s.faults) < faults {
		s.addFault()
	}
	return s
}

// generateHistory returns a history of about n batches, and a copy of it from before each leader change.
func generateHistory(rng *rand.Rand, n int) (main *history, forks []*history) {
	main = newHistory(rng)
	for i := range n {
		if i > 5 && main.epoch < maxEpoch && chance(rng, 6) {
			forks = append(forks, main.fork())
			main.epoch = min(main.epoch+pick[int32](rng, 1, 1, 2), maxEpoch)
		}
		main.step()
	}
	if chance(rng, 60) {
		main.endTransactions()
	}
	return main, forks
}

func (s *scenario) newReplica(number int, start int64, forks []*history) *replica {
	r := &replica{
		number: number, kind: "complete", written: s.written, start: start, cleanShutdown: chance(s.rng, 75),
		compacted: map[int64]bool{},
	}
	switch {
	case number == 0 || chance(s.rng, 40):
	case len(forks) > 0 && chance(s.rng, 60):
		// The old leader has appended batches that the new leader never got.
		h := pick(s.rng, forks...).fork()
		r.kind, r.commonEnd = "diverged", h.next
		for range 1 + s.rng.IntN(15) {
			h.step()
		}
		r.written = h.entries
	default:
		r.kind, r.written = "lagging", s.written[:5+s.rng.IntN(len(s.written)-5)]
	}
	r.end = r.written[len(r.written)-1].LastOffset() + 1
	if r.kind != "diverged" {
		r.commonEnd = r.end
	}
	r.highWatermark = r.commonEnd
	// After an unclean election, the old leader may even have deleted records of its own history.
	if r.kind == "diverged" && !s.config.Compact && chance(s.rng, 25) {
		r.highWatermark, r.start = r.end, r.commonEnd+s.rng.Int64N(r.end-r.commonEnd)
	}
	return r
}

// split distributes the batches over segments. Every replica rolls at other offsets.
func (r *replica) split(rng *rand.Rand, segmentBytes int64) {
	var room int64
	for _, e := range r.written {
		if room -= int64(len(e.raw)); room < 0 {
			r.segments = append(r.segments, &logSegment{base: e.BaseOffset})
			room = segmentBytes - rng.Int64N(segmentBytes/2) - int64(len(e.raw))
		}
		last := r.segments[len(r.segments)-1]
		last.entries = append(last.entries, e)
	}
	if chance(rng, 10) {
		r.segments = append(r.segments, &logSegment{base: r.end})
	}
	for len(r.segments) > 1 && r.segments[1].base <= r.start {
		r.segments = r.segments[1:]
	}
}

// lastStableOffset returns the offset below which the replica knows the outcome of every transaction.
func (r *replica) lastStableOffset() int64 {
	for _, e := range r.written {
		if e.txn != nil && (e.txn.outcome == stillOpen || e.txn.marker >= r.highWatermark) {
			return min(e.BaseOffset, r.highWatermark)
		}
	}
	return r.highWatermark
}

// compact cleans some of the closed segments by the rules of Apache Kafka's cleaner, and merges some of them.
func (r *replica) compact(rng *rand.Rand) {
	n, stable := 0, r.lastStableOffset()
	for n+1 < len(r.segments) && r.segments[n+1].base <= stable && chance(rng, 85) {
		n++
	}
	if n == 0 {
		return
	}
	r.cleanedBelow = r.segments[n].base
	c := cleaner{
		replica: r, newest: map[string]int64{}, lastBatch: map[int64]*entry{}, retained: map[*transaction]bool{},
		dropsMarkers: chance(rng, 50),
	}
	for _, e := range r.written {
		if e.HasProducer() && !e.IsControl() {
			c.lastBatch[e.ProducerID] = e
		}
		for _, rec := range e.records {
			if e.isCommitted() && rec.offset < r.cleanedBelow {
				c.newest[rec.key] = rec.offset
			}
		}
	}
	var cleaned []*logSegment
	for _, g := range r.segments[:n] {
		var kept []*entry
		for _, e := range g.entries {
			if e = c.clean(e); e != nil {
				kept = append(kept, e)
			}
		}
		if last := len(cleaned) - 1; last >= 0 && (kept == nil || cleaned[last].entries == nil || chance(rng, 30)) {
			cleaned[last].entries = append(cleaned[last].entries, kept...)
		} else {
			cleaned = append(cleaned, &logSegment{base: g.base, entries: kept})
		}
	}
	r.segments = append(cleaned, r.segments[n:]...)
}

// cleaner holds the state of one compaction.
type cleaner struct {
	*replica
	newest       map[string]int64 // offset by key
	lastBatch    map[int64]*entry // by producer
	retained     map[*transaction]bool
	dropsMarkers bool // the markers of transactions without batches have expired
}

// clean returns what remains of a batch, or nil.
func (c *cleaner) clean(e *entry) *entry {
	endsRound := e.LastOffset()+1 == c.cleanedBelow
	if e.IsControl() {
		if c.dropsMarkers && !c.retained[e.txn] && !endsRound {
			return nil
		}
		return e
	}
	out := &entry{txn: e.txn}
	for _, rec := range e.records {
		if e.isCommitted() && c.newest[rec.key] == rec.offset {
			out.records = append(out.records, rec)
		} else {
			c.compacted[rec.offset] = true
		}
	}
	if out.records == nil && !endsRound && c.lastBatch[e.ProducerID] != e {
		return nil
	}
	raw, _, err := batch.Filter(e.raw, maxRecordBytes, func(rec batch.Record) bool { return !c.compacted[rec.Offset] })
	check(err)
	out.raw, out.Header = raw, must(batch.Parse(raw))
	c.retained[e.txn] = true
	return out
}

// entries returns the batches that the replica had before the damage.
func (r *replica) entries() (all []*entry) {
	for _, g := range r.segments {
		all = append(all, g.entries...)
	}
	return all
}

func (s *scenario) hasDivergedReplica() bool {
	return slices.ContainsFunc(s.replicas, func(r *replica) bool { return r.kind == "diverged" })
}

// String describes the replicas and the faults.
func (s *scenario) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "compacted: %t, index interval: %d", s.config.Compact, s.config.IndexIntervalBytes)
	for _, r := range s.replicas {
		var bases []int64
		for _, g := range r.segments {
			bases = append(bases, g.base)
		}
		fmt.Fprintf(&b, "\nreplica %d: %s, offsets [%d, %d), shared below %d, segments %v, clean shutdown: %t",
			r.number, r.kind, r.start, r.end, r.commonEnd, bases, r.cleanShutdown)
	}
	for _, f := range s.faults {
		b.WriteString("\n" + f.text)
	}
	return b.String()
}

// describeBatches lists every batch of every replica.
func (s *scenario) describeBatches() string {
	var b strings.Builder
	for _, r := range s.replicas {
		for _, g := range r.segments {
			fmt.Fprintf(&b, "replica %d, segment %d\n", r.number, g.base)
			for pos, e := range g.positions() {
				fmt.Fprintf(&b, "  byte %d: offsets %d to %d, epoch %d, %d records, producer %d/%d", pos, e.BaseOffset,
					e.LastOffset(), e.LeaderEpoch, len(e.records), e.ProducerID, e.ProducerEpoch)
				if e.txn != nil {
					fmt.Fprintf(&b, ", transaction from %d (%s)", e.txn.first,
						[]string{"open", "committed", "aborted"}[e.txn.outcome])
				}
				if !g.log.isIntact(pos, len(e.raw)) {
					b.WriteString(", DAMAGED")
				}
				b.WriteString("\n")
			}
		}
	}
	return b.String()
}
