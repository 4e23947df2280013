package copies

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

var (
	firstSeed = flag.Uint64("copies.from", 1, "the first seed")
	seedCount = flag.Uint64("copies.seeds", 2, "the number of seeds")
)

const steps = 24

// settings enforce ACLs, of which the test's own clients are exempt, and let the cleaner run often.
var settings = append([]string{
	"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS",
	"auto.create.topics.enable=false", "chronik.archive.url=file://" + world.ArchiveDir,
	"log.retention.check.interval.ms=1000", "log.cleaner.backoff.ms=1000", "log.roll.ms=1000",
	"log.cleaner.min.cleanable.ratio=0.01", "log.cleaner.min.compaction.lag.ms=86400000",
	"log.cleaner.delete.retention.ms=1000", "group.initial.rebalance.delay.ms=0", "group.share.delivery.count.limit=10",
}, clitest.Settings...)

// history is one run of the test.
type history struct {
	*world.World
	cluster *world.Cluster

	// These are fixed by the seed. A backdated source has timestamps that do not rise, and gains no partitions.
	isSourceCompacted, isTargetCompacted, isBackdated, allowsEveryone bool

	records   map[int]*record // by serial
	source    sourceLedger
	target    targetLedger
	hasTarget bool
	open      *transaction
	moments   []moment
	groups    []*group
	copies    copyState
	// The groups have had a position in this many partitions from the start.
	firstPartitions int
	wasRemoved      map[int]bool // by serial; a restore does not clear it
	// hazards are what has happened so far that can justify a refusal or an incomplete copy.
	hazards map[string]bool
}

type transaction struct {
	client  *kgo.Client
	records []*record
}

func TestHistories(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, seed, func(w *world.World) { newHistory(w).run() })
		})
	}
}

func newHistory(w *world.World) *history {
	h := &history{
		World: w, records: map[int]*record{}, target: targetLedger{}, hazards: map[string]bool{},
		wasRemoved: map[int]bool{},
		source:     sourceLedger{partitions: 1 + w.Rand.IntN(3), removed: map[int]string{}},
	}
	h.isSourceCompacted, h.isBackdated, h.allowsEveryone = h.oneIn(2), h.oneIn(5), h.oneIn(4)
	h.isTargetCompacted = h.isSourceCompacted && !h.oneIn(4)
	nodes := 1
	if h.oneIn(10) {
		nodes = 3
	}
	h.cluster = w.NewCluster(nodes,
		append(slices.Clone(settings), fmt.Sprint("allow.everyone.if.no.acl.found=", h.allowsEveryone))...)
	h.cluster.Start()
	h.cluster.AwaitHealthy()
	h.create("source", h.source.partitions, h.isSourceCompacted)
	if h.hasTarget = !h.oneIn(4); h.hasTarget {
		h.create("target", 1+w.Rand.IntN(4), h.isTargetCompacted)
	} else {
		h.isTargetCompacted = h.isSourceCompacted
	}
	return h
}

func (h *history) oneIn(n int) bool { return h.Rand.IntN(n) == 0 }

func draw[T any](h *history, choices ...T) T { return choices[h.Rand.IntN(len(choices))] }

func (h *history) create(topic string, partitions int, isCompacted bool) {
	policy := map[bool]string{true: "compact", false: "delete"}[isCompacted]
	h.mustRun("topic create %s --partitions %d --set cleanup.policy=%s", topic, partitions, policy)
}

func (h *history) mustRun(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	h.NoteStep(line)
	h.cluster.MustRun(line)
}

// run draws the steps from a part of the actions, so that some histories have few hazards.
func (h *history) run() {
	actions := []func(){h.produce, h.produce, h.copyRecords, h.copyRecords, h.copyRecords, h.noteMoment}
	for _, action := range []func(){
		h.transact, h.writeToTarget, h.compact, h.deleteRecords, h.expire, h.addPartitions, h.restoreSource,
		h.restoreTarget, h.restoreAsCopy, h.undeleteSource, h.consume, h.consume,
	} {
		if h.oneIn(2) {
			actions = append(actions, action)
		}
	}
	h.startGroups()
	h.produce()
	for range steps {
		draw(h, actions...)()
	}
	h.endTransaction()
	h.runCopy(copyRun{})
	h.checkGroups()
}

// write produces records with rising timestamps, and returns those that were acknowledged.
func (h *history) write(client *kgo.Client, topic string, count int) (written []*record) {
	isCompacted := h.isSourceCompacted || (topic == "target" && h.isTargetCompacted)
	var batch []*kgo.Record
	for range count {
		time.Sleep(time.Millisecond)
		r := &record{
			serial: len(h.records) + 1, key: fmt.Sprint("key", h.Rand.IntN(12)), tag: draw(h, "a", "b"),
			isTombstone: h.oneIn(6), isForeign: topic == "target", at: time.Now(),
		}
		if !isCompacted && h.oneIn(6) {
			r.key = ""
		}
		if h.isBackdated && !r.isForeign && h.oneIn(4) {
			r.at = r.at.Add(-time.Duration(h.Rand.IntN(60_000)) * time.Millisecond)
		}
		h.records[r.serial] = r
		written, batch = append(written, r), append(batch, h.encode(r, topic))
	}
	h.Must(client.ProduceSync(world.Within(time.Minute), batch...).FirstErr())
	for i, r := range written {
		r.position = position{batch[i].Partition, batch[i].Offset}
	}
	h.NoteStep(fmt.Sprintf("write to %s: %v", topic, written))
	return written
}

// encode pads some values, so that a copy needs several transactions.
func (h *history) encode(r *record, topic string) *kgo.Record {
	encoded := &kgo.Record{Topic: topic, Timestamp: r.at, Headers: []kgo.RecordHeader{
		{Key: "serial", Value: []byte(strconv.Itoa(r.serial))}, {Key: "tag", Value: []byte(r.tag)},
	}}
	if r.key != "" {
		encoded.Key = []byte(r.key)
	}
	if !r.isTombstone {
		encoded.Value = fmt.Appendf(nil, "%*d", draw(h, 1, 1, 3000), r.serial)
	}
	return encoded
}

func (h *history) produce() {
	client := h.cluster.Client()
	defer client.Close()
	h.source.records = append(h.source.records, h.write(client, "source", 1+h.Rand.IntN(15))...)
}

// writeToTarget is another producer of the target.
func (h *history) writeToTarget() {
	if !h.hasTarget {
		return
	}
	client := h.cluster.Client()
	defer client.Close()
	for _, r := range h.write(client, "target", 1+h.Rand.IntN(2)) {
		h.target[r.position] = r.serial
	}
	h.hazards["writer"] = true
}

// transact begins a transaction in the source, or ends the open one.
func (h *history) transact() {
	if h.open != nil {
		h.endTransaction()
		return
	}
	client := h.cluster.Client(kgo.TransactionalID("job"), kgo.TransactionTimeout(15*time.Minute))
	h.Must(client.BeginTransaction())
	h.open = &transaction{client, h.write(client, "source", 1+h.Rand.IntN(6))}
	for _, r := range h.open.records {
		r.isOpen = true
	}
	h.source.records = append(h.source.records, h.open.records...)
}

func (h *history) endTransaction() {
	if h.open == nil {
		return
	}
	commits := h.oneIn(2)
	h.NoteStep(fmt.Sprint("end the transaction; commit: ", commits))
	h.Must(h.open.client.EndTransaction(world.Within(time.Minute), kgo.TransactionEndTry(commits)))
	h.open.client.Close()
	for _, r := range h.open.records {
		r.isOpen, r.isAborted = false, !commits
	}
	h.open = nil
	time.Sleep(200 * time.Millisecond) // for the markers
}

// compact lets the cleaner work on both topics, long enough for some tombstones to expire.
func (h *history) compact() {
	if !h.isSourceCompacted {
		return
	}
	h.updateTarget()
	topics := []string{"source"}
	if h.hasTarget {
		topics = append(topics, "target")
	}
	for _, topic := range topics {
		h.mustRun("topic alter %s --set min.compaction.lag.ms=0 --set max.compaction.lag.ms=1000 --yes", topic)
	}
	time.Sleep(time.Duration(3+h.Rand.IntN(15)) * time.Second)
	for _, topic := range topics {
		h.mustRun("topic alter %s --unset min.compaction.lag.ms --unset max.compaction.lag.ms --yes", topic)
	}
	time.Sleep(time.Second)
	h.noteRemoved("compacted")
	h.hazards["compaction"] = true
}

// deleteRecords moves the start of a partition of the source.
func (h *history) deleteRecords() {
	if h.isSourceCompacted || h.open != nil || len(h.source.records) == 0 {
		return
	}
	r := draw(h, h.source.records...)
	h.mustRun("topic delete-records source --partition %d --before %d --yes", r.partition, r.offset+1)
	h.noteRemoved("deleted")
	h.hazards["deletion"] = true
}

// expire lets retention delete the older records of the source.
func (h *history) expire() {
	if h.isSourceCompacted || h.open != nil {
		return
	}
	h.mustRun("topic alter source --set retention.ms=%d --yes", 8000+h.Rand.IntN(20_000))
	time.Sleep(7 * time.Second)
	h.mustRun("topic alter source --unset retention.ms --yes")
	time.Sleep(time.Second)
	h.noteRemoved("deleted")
	h.hazards["deletion"] = true
}

func (h *history) addPartitions() {
	switch {
	case h.hasTarget && h.oneIn(3):
		h.mustRun("topic add-partitions target --by 1")
		h.hazards["wider target"] = true
	case !h.isBackdated && h.source.partitions < 5:
		h.mustRun("topic add-partitions source --by 1")
		h.source.partitions++
		h.hazards["wider source"] = true
	}
	time.Sleep(time.Second)
}

// moment is a state of both topics that the archive has.
type moment struct {
	at     time.Time
	source sourceLedger
	target targetLedger // nil if the topic did not exist
}

func (h *history) noteMoment() {
	h.endTransaction()
	h.updateTarget()
	time.Sleep(3 * time.Second)
	m := moment{at: time.Now(), source: h.source.clone()}
	if h.hasTarget {
		m.target = maps.Clone(h.target)
	}
	h.moments = append(h.moments, m)
	h.NoteStep("moment " + m.at.UTC().Format(time.RFC3339Nano))
	time.Sleep(2 * time.Second)
}

// interfere runs a command, and sometimes kills it or a node meanwhile. It reports whether it has.
func (h *history) interfere(line string, meanwhile ...func()) (result world.Result, hasKilled bool) {
	command := world.Command{Line: line + " -b " + h.cluster.Bootstrap()}
	if h.oneIn(6) {
		command.KillAfter = 1 + h.Rand.IntN(120)
	}
	h.NoteStep(line)
	process := h.Start(command)
	time.Sleep(time.Duration(h.Rand.IntN(200_000)) * time.Microsecond)
	if hasKilled = len(meanwhile) == 0 && h.open == nil && h.oneIn(15); hasKilled {
		h.NoteStep("kill a node")
		h.hazards["node failure"] = true
		h.Kill(draw(h, h.cluster.Machines...))
		h.cluster.Start()
		h.cluster.AwaitHealthy()
	}
	for _, action := range meanwhile {
		action()
	}
	result = process.Wait()
	h.NoteStep(fmt.Sprintf("exit code %d: %s", result.Code, result.Output()))
	return result, hasKilled || result.Code == world.Killed
}
