package copies

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/internal/exit"
)

// copyRun has the flags of a run. The zero value copies the whole topic.
type copyRun struct {
	tag            string
	partition      *int32
	from, until    time.Time
	count          int
	newTimestamps  bool
	acceptsMissing bool
	acceptsOmitted bool
}

// copyState is what the test remembers of earlier runs.
type copyState struct {
	// owed are, by the tag of the filter, the serials that were in the source at or after a successful run of the whole
	// topic. A deletion does not excuse them.
	owed map[string]func(serial int) bool
	// isInterrupted means that a run has ended in the middle, and no run of the whole topic has succeeded since.
	isInterrupted bool
}

func (r copyRun) isWhole() bool {
	return r.partition == nil && r.from.IsZero() && r.until.IsZero() && r.count == 0
}

func (r copyRun) line() string {
	line := "topic copy source target --create --apply"
	add := func(isSet bool, flag string) {
		if isSet {
			line += " " + flag
		}
	}
	add(r.tag != "", "--header tag="+r.tag)
	if r.partition != nil {
		add(true, fmt.Sprint("--partition ", *r.partition))
	}
	add(!r.from.IsZero(), "--from "+r.from.UTC().Format(time.RFC3339Nano))
	add(!r.until.IsZero(), "--until "+r.until.UTC().Format(time.RFC3339Nano))
	add(r.count > 0, fmt.Sprint("--count ", r.count))
	add(r.newTimestamps, "--new-timestamps")
	add(r.acceptsMissing, "--accept missing")
	add(r.acceptsOmitted, "--accept omitted")
	return line
}

func (h *history) copyRecords() {
	run := copyRun{newTimestamps: h.oneIn(5), acceptsMissing: h.oneIn(8), acceptsOmitted: h.oneIn(2)}
	drawTime := func() time.Time { return h.records[1+h.Rand.IntN(len(h.records))].at.Truncate(time.Millisecond) }
	switch h.Rand.IntN(12) {
	case 0:
		run.from = drawTime()
	case 1:
		run.until = drawTime()
	case 2:
		run.partition = new(h.Rand.Int32N(int32(h.source.partitions)))
	case 3:
		run.count = 1 + h.Rand.IntN(10)
	case 4, 5:
		run.tag = draw(h, "a", "b")
	}
	h.runCopy(run)
}

// listSelected returns the committed records that a run must leave in the target.
func (h *history) listSelected(run copyRun) (selected []*record) {
	// A time stands for the first record of a partition at or after it, whatever its transaction.
	hasReached := func(limit time.Time, r *record) bool {
		return slices.ContainsFunc(h.source.records, func(other *record) bool {
			isBefore := other.partition == r.partition && other.offset <= r.offset
			return isBefore && h.source.removed[other.serial] == "" && !other.at.Before(limit)
		})
	}
	// A marker has a timestamp too, so the limit may be before the first later record.
	mayHaveReached := func(limit time.Time, r *record) bool {
		return hasReached(limit, r) || (h.isBackdated && !h.records[r.serial].at.Add(time.Minute).Before(limit))
	}
	isOwed := h.copies.owed[run.tag]
	for _, r := range h.source.listCommitted() {
		cause := h.source.removed[r.serial]
		if h.isSourceCompacted && h.wasRemoved[r.serial] {
			cause = "compacted" // a restore may bring it back, at an offset that a run has covered
		}
		switch {
		case (run.tag != "" && r.tag != run.tag) || (run.partition != nil && r.partition != *run.partition):
		case cause == "compacted" || (cause != "" && (isOwed == nil || !isOwed(r.serial) || !run.isWhole())):
		case !run.from.IsZero() && (!hasReached(run.from, r) || (r.at.Before(run.from) && h.hazards["compaction"])):
		case !run.until.IsZero() && mayHaveReached(run.until, r):
		default:
			selected = append(selected, r)
		}
	}
	return selected
}

// runCopy runs the command, and checks its result.
func (h *history) runCopy(run copyRun) {
	if run.acceptsMissing {
		h.copies.owed = nil
	}
	h.updateTarget()
	selected, before := h.listSelected(run), maps.Clone(h.target)
	var meanwhile []func()
	if h.hazards["writer"] && h.oneIn(3) {
		meanwhile = append(meanwhile, h.writeToTarget)
	}
	result, hasKilled := h.interfere(run.line(), meanwhile...)
	if hasKilled {
		time.Sleep(time.Second)
	}
	if result.Code == 0 && h.copies.isInterrupted {
		h.awaitStableTarget()
	}
	h.updateTarget()
	h.checkTarget()
	if !run.isWhole() || run.tag != "" {
		h.hazards["partial run"] = true
	}
	isStopped := strings.Contains(result.Stderr, "during this run")
	switch {
	case result.Code == 0:
		h.checkCopy(run, selected, before)
	case hasKilled || (h.copies.isInterrupted && strings.Contains(result.Stderr, "with other filters is copying")):
		h.copies.isInterrupted = true
		h.hazards["partial run"] = true
	case result.Code == exit.Refused || result.Code == exit.Incomplete:
		h.checkJustified(result.Stderr)
		h.copies.isInterrupted = h.copies.isInterrupted || isStopped || result.Code == exit.Incomplete
		if result.Code == exit.Refused && !isStopped && h.countCopies(h.target) != h.countCopies(before) &&
			!h.copies.isInterrupted {
			h.Fatalf("a refused run has copied %d records", h.countCopies(h.target)-h.countCopies(before))
		}
	default:
		h.Fatalf("the copy has failed without a fault: %v", result.Err())
	}
}

func (h *history) countCopies(l targetLedger) (n int) {
	for _, serial := range l {
		if !h.records[serial].isForeign {
			n++
		}
	}
	return n
}

// checkTarget checks what holds whatever the exit code is.
func (h *history) checkTarget() {
	seen := map[int]position{}
	for at, serial := range h.target {
		r := h.records[serial]
		if r.isAborted || r.isOpen {
			h.Fatalf("the target has %v, which is not committed", r)
		}
		other, isSeen := seen[serial]
		// A restore of the source can bring back a tombstone that has expired in both topics.
		mayReturn := r.isTombstone && h.isTargetCompacted && h.wasRemoved[serial] && h.hazards["restore"]
		if isSeen && mayReturn {
			if other.offset > at.offset {
				at, other = other, at
			}
			delete(h.target, other)
		} else if isSeen {
			h.Fatalf("the target has %v twice, at %v and %v", r, other, at)
		}
		seen[serial] = at
	}
}

// checkCopy checks the result that exit code 0 states.
func (h *history) checkCopy(run copyRun, selected []*record, before targetLedger) {
	places := map[int]position{}
	for at, serial := range h.target {
		places[serial] = at
	}
	last := map[string]*record{}
	for _, r := range selected {
		at, isCopied := places[r.serial]
		switch previous := last[r.key]; {
		case !isCopied && run.count == 0:
			h.Fatalf("the target lacks %v", r)
		case !isCopied:
			continue
		case r.key == "" || previous == nil:
		case places[previous.serial].partition != at.partition:
			h.Fatalf("%v and %v are in different partitions of the target", previous, r)
		case places[previous.serial].offset > at.offset:
			h.Fatalf("%v follows the newer %v in the target", previous, r)
		}
		last[r.key] = r
	}
	isAll := run.isWhole() && run.tag == ""
	if h.isTargetCompacted {
		h.checkLastValues(before, isAll)
	}
	if run.isWhole() && h.copies.owed[run.tag] == nil {
		removed := maps.Clone(h.source.removed)
		if h.copies.owed == nil {
			h.copies.owed = map[string]func(int) bool{}
		}
		h.copies.owed[run.tag] = func(serial int) bool { return removed[serial] == "" }
	}
	h.copies.isInterrupted = h.copies.isInterrupted && !isAll
}

// checkLastValues checks the keys of a compacted target that the run has written, or all of them.
func (h *history) checkLastValues(before targetLedger, isAll bool) {
	// A key that the source has in two partitions comes back there too when its tombstone expires.
	tombstones, hasOlder := map[string]*record{}, map[string]bool{}
	for _, r := range h.source.listCommitted() {
		hasOlder[r.key] = hasOlder[r.key] || (!r.isTombstone && h.source.removed[r.serial] == "")
		delete(tombstones, r.key)
		if r.isTombstone && (h.source.removed[r.serial] == "" || !hasOlder[r.key]) {
			tombstones[r.key] = r
		}
	}
	for key, places := range h.listByKey() {
		at := places[len(places)-1]
		last := h.records[h.target[at]]
		if _, isOld := before[at]; last.isForeign || (isOld && !isAll) {
			continue
		}
		for _, place := range places {
			other := h.records[h.target[place]]
			isNewer := other.serial > last.serial
			if other.isForeign {
				// A tombstone that has expired leaves no trace.
				isNewer = other.at.After(last.at) && !(other.isTombstone && h.hazards["compaction"])
			}
			// A restore of the source may have removed the newer record on purpose.
			isRelevant := other.isForeign || slices.Contains(h.source.records, other)
			if isNewer && isRelevant && place.partition == at.partition && !(other.isTombstone && last.isTombstone) {
				h.Fatalf("key %q ends with %v in the target, after it had the newer %v", key, last, other)
			}
		}
		newest := tombstones[key]
		if isAll && newest != nil && !last.isTombstone && slices.Contains(h.source.records, last) {
			h.Fatalf("the target keeps %v, although the source has deleted its key with %v", last, newest)
		}
	}
}

var acceptFlag = regexp.MustCompile(`--accept (\w+)`)

// justifications has, for each kind of shortfall, the hazards of which one must have occurred.
var justifications = map[string][]string{
	"missing":   {"deletion"},
	"stale":     {"compaction", "restore"},
	"repeated":  {"restore"},
	"omitted":   {"restore"},
	"reordered": {"partial run", "wider source", "restore"},
	"reverted":  {"partial run", "wider source", "restore", "writer"},
	"split":     {"wider target", "restore", "writer"},
	"exposed":   {"ACLs"},
	// These are the refusals without a kind.
	"partitioner": {"wider source", "wider target"},
}

// checkJustified checks that a command which has not done its job has had a reason.
func (h *history) checkJustified(message string) {
	var kinds []string
	for _, match := range acceptFlag.FindAllStringSubmatch(message, -1) {
		kinds = append(kinds, match[1])
	}
	if len(kinds) == 0 && strings.Contains(message, "--partitioner") {
		kinds = append(kinds, "partitioner")
	}
	if len(kinds) == 0 {
		h.Fatalf("the copy has failed for a reason that the test has not caused: %s", message)
	}
	for _, kind := range kinds {
		isJustified := slices.ContainsFunc(justifications[kind], func(hazard string) bool { return h.hazards[hazard] })
		if !isJustified && (kind != "blocked" || h.open == nil) {
			h.Fatalf("the copy reports %s, although only %v has happened: %s", kind, h.hazards, message)
		}
	}
}
