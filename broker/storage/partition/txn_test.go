package partition

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
)

// txnModel is a log with transactional producers, and a model of what a read_committed consumer must see.
type txnModel struct {
	*rig
	rng  *rand.Rand
	cfg  logstate.Config
	l    *Log
	st   logstate.State  // of the last checkpoint
	seq  map[int64]int32 // next sequence of each producer
	open map[int64]*txn  // by producer
	all  []txnRecord     // in the order of offsets
	did  map[string]int  // how often each case was exercised
}

type txn struct {
	first, marker int64 // marker is -1 while the transaction is open
	committed     bool
}

type txnRecord struct {
	offset int64
	value  string
	of     *txn
}

// txnBatch builds a transactional batch.
func txnBatch(n int, v string, pid int64, seq int32, ts int64) []byte {
	b := batch.NewBuilder(batch.None)
	b.SetFlags(batch.FlagTransactional)
	for i := range n {
		b.Append(ts, []byte("k"), fmt.Appendf(nil, "%s-%d", v, i), nil)
	}
	raw, err := b.Bytes(0, -1, pid, 0, seq)
	if err != nil {
		panic(err)
	}
	return raw
}

// send appends as a coordinator, or as a client whose transaction has been verified.
func (w *txnModel) send(raw []byte, info AppendInfo) (Appended, error) {
	info.LeaderEpoch = max(w.l.LeaderEpoch(), 0)
	got := make(chan appendResult, 1)
	w.l.Append(raw, info, func(a Appended, err error) { got <- appendResult{a, err} })
	a := <-got
	return a.Appended, a.err
}

func (w *txnModel) write() {
	pid, n := int64(w.rng.IntN(4)), 1+w.rng.IntN(3)
	v := fmt.Sprint("v", len(w.all))
	if pid == 0 { // writes without transactions
		a := w.mustAppend(w.l, makeBatch(n, v, -1, -1, -1, w.now))
		for i := range n {

			w.all = append(w.all, txnRecord{offset: a.Base + int64(i), value: fmt.Sprintf("%s-%d", v, i)})
		}
		return
	}
	_, end := w.l.InTxn(pid, 0)
	a, err := w.send(txnBatch(n, v, pid, w.seq[pid], w.now), AppendInfo{InTxn: true, TxnVerifiedAt: end})
	if err != nil {
		w.t.Fatal(err)
	}
	w.seq[pid] += int32(n)
	if w.open[pid] == nil {
		w.open[pid] = &txn{first: a.Base, marker: -1}
	}
	for i := range n {
		w.all = append(w.all, txnRecord{a.Base + int64(i), fmt.Sprintf("%s-%d", v, i), w.open[pid]})
	}
}

func (w *txnModel) end() { w.finish(int64(1+w.rng.IntN(3)), w.rng.IntN(2) == 0) }

func (w *txnModel) finish(pid int64, commit bool) {
	a, err := w.send(batch.Marker{Commit: commit, CoordinatorEpoch: 3}.Encode(w.now, pid, 0),
		AppendInfo{Internal: true})
	if err != nil {
		w.t.Fatal(err)
	}
	if t := w.open[pid]; t != nil {
		t.marker, t.committed = a.Base, commit
		delete(w.open, pid)
	}
}

// check reads as a consumer with isolation.level=read_committed does, from a random offset on, in fetches of random
// size.
func (w *txnModel) check(when string) {
	w.t.Helper()
	stable := w.l.HighWatermark()
	for _, t := range w.open {
		stable = min(stable, t.first)
	}
	if got := w.l.LastStable(); got != stable {
		w.t.Fatalf("%s: the last stable offset is %d, want %d", when, got, stable)
	}
	from := w.rng.Int64N(stable + 1)
	var want, got []string
	for _, r := range w.all {
		if r.offset >= from && r.offset < stable && (r.of == nil || r.of.committed) {
			want = append(want, r.value)
		}
	}
	for at := from; at < stable; {
		raw, err := w.l.Read(ReadRequest{Offset: at, UpTo: stable, MaxBytes: 100 + w.rng.IntN(1000), AtLeastOne: true})
		if err != nil || len(raw) == 0 {
			w.t.Fatalf("%s: read at %d: %d bytes, %v", when, at, len(raw), err)
		}
		end, err := endOffsetOf(raw)
		if err != nil {
			w.t.Fatal(err)
		}
		aborted, err := w.l.Aborted(at, end)
		if err != nil {
			w.t.Fatal(err)
		}
		w.did["aborted"] += len(aborted)
		skip := map[int64]bool{}
		err = batch.Each(raw, func(h batch.Header, one []byte) error {
			for _, a := range aborted { // as clients do: by their first offsets
				if a.FirstOffset <= h.LastOffset() && a.LastOffset > h.LastOffset() {
					skip[a.ProducerID] = true
				}
			}
			if h.IsControl() {
				delete(skip, h.ProducerID)
				return nil
			}
			return batch.Records(one, 1<<20, func(r batch.Record) error {
				if r.Offset >= at && !(h.IsTransactional() && skip[h.ProducerID]) {
					got = append(got, string(r.Value))
				}
				return nil
			})
		})
		if err != nil {
			w.t.Fatal(err)
		}
		at = end
	}
	if !slices.Equal(got, want) {
		w.t.Fatalf("%s: from %d to %d\n got %v\nwant %v", when, from, stable, got, want)
	}
}

// step performs one random operation.
func (w *txnModel) step() (did string) {
	var err error
	switch n := w.rng.IntN(40); {
	case n < 24:
		did = "write"
		w.write()
	case n < 32:
		did = "end"
		w.end()
	case n < 35:
		did, err = "flush", w.l.Flush()
	case n < 37:
		did = "checkpoint"
		w.wal.wait.Wait()
		var ok bool
		if w.st, ok, err = w.l.Checkpoint(w.wal.Synced()); !ok {
			w.t.Fatal("no state")
		}
		c := logstate.Checkpoint{Partitions: []logstate.State{w.st}}
		back, bad := logstate.UnmarshalCheckpoint(c.Marshal())
		err = errors.Join(err, bad)
		w.st = back.Partitions[0]
	case n < 38:
		did = "truncate"
		w.wal.wait.Wait()
		err = w.truncate()
	default:
		did = "restart"
		w.wal.wait.Wait()
		if w.rng.IntN(2) == 0 {
			w.damageIndex()
		}
		w.l, _ = w.reopen(w.st, w.cfg)
	}
	if err != nil {
		w.t.Fatalf("the step %q failed: %v", did, err)
	}
	w.did[did]++
	return did
}

// damageIndex changes a byte of a .txnindex, or zeroes it.
func (w *txnModel) damageIndex() {
	var names []string
	for _, name := range w.fs.Files() {
		if strings.HasSuffix(name, ".txnindex") {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return
	}
	name := names[w.rng.IntN(len(names))]
	b, err := w.fs.Bytes(name)
	if err != nil || len(b) == 0 {
		w.t.Fatalf("reading %s returned %d bytes, %v; want an index that is not empty", name, len(b), err)
	}
	if w.rng.IntN(2) == 0 {
		clear(b)
	} else {
		b[w.rng.IntN(len(b))] ^= 1 << w.rng.IntN(8)
	}
	if err := w.fs.SetBytes(name, b); err != nil {
		w.t.Fatal(err)
	}
	w.did["damage"]++
}

// truncate removes the latest records, as a follower does that was ahead of a new leader.
func (w *txnModel) truncate() error {
	if len(w.all) == 0 {
		return nil
	}
	at := w.all[len(w.all)-1-w.rng.IntN(min(len(w.all), 20))].offset
	if err := w.l.Truncate(at); err != nil {
		return err
	}
	at = w.l.LogEnd()
	w.all = slices.DeleteFunc(w.all, func(r txnRecord) bool { return r.offset >= at })
	for pid := range w.seq {
		w.seq[pid] = 0
	}
	for _, p := range w.l.Producers() {
		w.seq[p.ID] = p.LastSequence + 1
	}
	w.open = map[int64]*txn{}
	for _, r := range w.all {
		if r.of != nil && r.of.marker >= at {
			*r.of = txn{first: r.of.first, marker: -1}
		}
	}
	for _, p := range w.l.Producers() {
		for _, r := range w.all {
			if r.of != nil && r.of.marker < 0 && r.of.first == p.TxnStart {
				w.open[p.ID] = r.of
			}
		}
	}
	for _, r := range w.all {
		if r.of != nil && r.of.marker < 0 &&
			!slices.ContainsFunc(w.l.Producers(), func(p ProducerInfo) bool { return p.TxnStart == r.of.first }) {
			return fmt.Errorf("the transaction from offset %d is open again, but the log does not know it after the "+
				"truncation to %d", r.of.first, at)
		}
	}
	return nil
}

// TestTransactions checks that a read_committed consumer gets exactly the committed records, in order, and nothing
// after the start of an open transaction. It reads from memory and from files, after restarts and truncations.
func TestTransactions(t *testing.T) {
	did := map[string]int{}
	for seed := range seedCount(60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := &txnModel{
				rig: newRig(t), rng: rand.New(rand.NewPCG(seed, 3)), cfg: logstate.DefaultConfig(),
				seq: map[int64]int32{}, open: map[int64]*txn{}, did: did,
			}
			w.cfg.SegmentBytes = 400 + w.rng.Int64N(3000)
			w.l = w.create(w.cfg)
			for i := range 150 {
				what := w.step()
				w.check(fmt.Sprintf("step %d, %s", i, what))
			}
		})
	}
	for _, what := range []string{"aborted", "truncate", "restart", "checkpoint", "flush", "damage"} {
		if !testing.Short() && did[what] < 50 {
			t.Errorf("%s happened %d times", what, did[what])
		}
	}
}

// TestTransactionRules checks which batches a transactional producer may write, and which markers are accepted.
func TestTransactionRules(t *testing.T) {
	w := &txnModel{rig: newRig(t), cfg: logstate.DefaultConfig()}
	w.l = w.create(w.cfg)
	send := func(raw []byte, info AppendInfo, want error) {
		t.Helper()
		if _, err := w.send(raw, info); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	marker := func(coordinator int32, epoch int16) []byte {
		return batch.Marker{CoordinatorEpoch: coordinator}.Encode(w.now, 7, epoch)
	}
	first := txnBatch(1, "a", 7, 0, w.now)
	send(first, AppendInfo{}, ErrInvalidTxnState) // not verified with the coordinator
	_, asked := w.l.InTxn(7, 0)
	send(marker(3, 0), AppendInfo{Internal: true}, nil)
	// verified before the marker ended the transaction
	send(first, AppendInfo{InTxn: true, TxnVerifiedAt: asked}, ErrInvalidTxnState)
	_, asked = w.l.InTxn(7, 0)
	send(first, AppendInfo{InTxn: true, TxnVerifiedAt: asked}, nil)
	send(txnBatch(1, "b", 7, 1, w.now), AppendInfo{}, nil) // already open in this partition
	next := batch.NewBuilder(batch.None)
	next.SetFlags(batch.FlagTransactional)
	next.Append(w.now, nil, []byte("next"), nil)
	raw, err := next.Bytes(0, -1, 7, 1, 0)
	if open, end := w.l.InTxn(7, 1); open || err != nil {
		t.Errorf("the next epoch is in the transaction of the one before: %v", err)
	} else {
		// the previous transaction's marker has not arrived
		send(raw, AppendInfo{InTxn: true, TxnVerifiedAt: end}, ErrInvalidTxnState)
	}
	send(makeBatch(1, "c", 7, 0, 2, w.now), AppendInfo{}, ErrInvalidTxnState)
	send(marker(2, 0), AppendInfo{Internal: true}, ErrCoordinatorFenced)
	send(marker(3, 0), AppendInfo{}, ErrInvalidRecord)
	send(marker(3, 1), AppendInfo{Internal: true}, nil)
	send(marker(3, 1), AppendInfo{Internal: true}, nil) // repeated after a failover
	send(marker(3, 0), AppendInfo{Internal: true}, ErrInvalidProducerEpoch)
	send(txnBatch(1, "d", 7, 2, w.now), AppendInfo{InTxn: true, TxnVerifiedAt: w.l.LogEnd()}, ErrInvalidProducerEpoch)

	w.now += w.cfg.ProducerExpiryMs + 1
	w.l.Roll(w.now)
	if got := w.l.Producers(); len(got) != 0 {
		t.Errorf("an idle producer stays: %+v", got)
	}
	send(txnBatch(1, "e", 7, 0, w.now), AppendInfo{InTxn: true, TxnVerifiedAt: w.l.LogEnd()}, nil)
	w.now += w.cfg.ProducerExpiryMs + 1
	w.l.Roll(w.now)
	if got := w.l.Producers(); len(got) != 1 || w.l.LastStable() != w.l.LogEnd()-1 {
		t.Errorf("a producer expired inside its transaction: %+v, last stable offset %d of %d", got, w.l.LastStable(),
			w.l.LogEnd())
	}
}
