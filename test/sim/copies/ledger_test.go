package copies

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/test/sim/world"
)

// record is one that a producer of the test has written. Its header "serial" is unique, and rises with time.
type record struct {
	serial      int
	key, tag    string // the key is empty for none
	isTombstone bool
	isForeign   bool // it was written to the target
	at          time.Time
	position
	isOpen, isAborted bool
}

type position struct {
	partition int32
	offset    int64
}

func (r *record) String() string {
	kind := map[bool]string{false: "record", true: "tombstone"}[r.isTombstone]
	return fmt.Sprintf("%s %d (key %q, partition %d, offset %d)", kind, r.serial, r.key, r.partition, r.offset)
}

// sourceLedger is the content of the source. A restore replaces it with an earlier one.
type sourceLedger struct {
	records    []*record
	partitions int
	removed    map[int]string // by serial: "deleted" or "compacted"
}

func (l sourceLedger) clone() sourceLedger {
	return sourceLedger{slices.Clone(l.records), l.partitions, maps.Clone(l.removed)}
}

// listCommitted returns the committed records, including those that have been removed.
func (l sourceLedger) listCommitted() []*record {
	return slices.DeleteFunc(slices.Clone(l.records), func(r *record) bool { return r.isOpen || r.isAborted })
}

// targetLedger has the serials of all committed records that the target has ever had.
type targetLedger map[position]int

// listByKey returns the positions of each key, in the order of the log.
func (h *history) listByKey() map[string][]position {
	byKey := map[string][]position{}
	for _, at := range slices.SortedFunc(maps.Keys(h.target), func(a, b position) int {
		return cmp.Or(cmp.Compare(a.partition, b.partition), cmp.Compare(a.offset, b.offset))
	}) {
		key := h.records[h.target[at]].key
		byKey[key] = append(byKey[key], at)
	}
	return byKey
}

func serialOf(r *kgo.Record) int {
	serial, _ := strconv.Atoi(string(r.Headers[0].Value))
	return serial
}

// listOffsets returns an offset of each partition of a topic.
func (h *history) listOffsets(
	list func(*kadm.Client) (kadm.ListedOffsets, error), topic string,
) map[int32]int64 {
	offsets := map[int32]int64{}
	h.Await(func() error {
		// A client remembers the ID of a topic, which a restore changes.
		admin := kadm.NewClient(h.cluster.Client())
		defer admin.Close()
		all, err := list(admin)
		for number, o := range all[topic] {
			offsets[number] = o.Offset
		}
		return cmp.Or(err, all.Error())
	})
	return offsets
}

func (h *history) listStableEnds(topic string) map[int32]int64 {
	return h.listOffsets(func(admin *kadm.Client) (kadm.ListedOffsets, error) {
		return admin.ListCommittedOffsets(world.Within(10*time.Second), topic)
	}, topic)
}

// read returns what a read_committed consumer of another library than the command's reader gets from a topic.
func (h *history) read(topic string) targetLedger {
	client := h.cluster.Client(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(100*time.Millisecond), kgo.KeepControlRecords())
	defer client.Close()
	found, ends := targetLedger{}, h.listStableEnds(topic)
	maps.DeleteFunc(ends, func(_ int32, end int64) bool { return end == 0 })
	// The last offsets may have no records, so silence also ends the read.
	for len(ends) > 0 {
		records := client.PollFetches(world.Within(time.Second)).Records()
		if len(records) == 0 {
			break
		}
		for _, r := range records {
			if r.Offset+1 >= ends[r.Partition] {
				delete(ends, r.Partition)
			}
			if !r.Attrs.IsControl() {
				found[position{r.Partition, r.Offset}] = serialOf(r)
			}
		}
	}
	return found
}

// awaitStableTarget waits until the coordinator has aborted the transaction of a killed run.
func (h *history) awaitStableTarget() {
	h.Await(func() error {
		ends := h.listOffsets(func(admin *kadm.Client) (kadm.ListedOffsets, error) {
			return admin.ListEndOffsets(world.Within(10*time.Second), "target")
		}, "target")
		if !maps.Equal(ends, h.listStableEnds("target")) {
			return errors.New("a transaction is open in the target")
		}
		return nil
	})
}

// updateTarget adds the present records of the target to its ledger.
func (h *history) updateTarget() {
	if !h.hasTarget {
		h.hasTarget = h.cluster.Run("topic describe target").Code == 0
	}
	if h.hasTarget {
		maps.Copy(h.target, h.read("target"))
	}
}

// noteRemoved notes the committed records before the last stable offsets that the source no longer has.
func (h *history) noteRemoved(cause string) {
	ends, present := h.listStableEnds("source"), h.read("source")
	for _, r := range h.source.listCommitted() {
		if _, isPresent := present[r.position]; !isPresent && r.offset < ends[r.partition] {
			h.source.removed[r.serial] = cmp.Or(h.source.removed[r.serial], cause)
			h.wasRemoved[r.serial] = true
		}
	}
}
