package sim

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
)

// effect is something that a run has seen happen. A step that was skipped or has failed has none.
type effect string

// The kinds of past that a cluster can have when a disaster damages it.
const (
	pastGrowth        effect = "damage after growth"
	pastReplacement   effect = "damage after the replacement of a node's disk"
	pastRemoval       effect = "damage after the removal of a node"
	pastTransactions  effect = "damage after transactions"
	pastArchive       effect = "damage with an archive"
	pastTakeover      effect = "damage after a takeover"
	pastGrownTakeover effect = "damage after a takeover and growth"
	pastCompaction    effect = "damage after compaction"
	pastRecovery      effect = "damage after an earlier recovery"
	pastRemovedRecord effect = "damage after records were removed on purpose"
)

// The effects of steps that do not always apply.
const (
	planApplied     effect = "a plan of recover applied"
	planInterrupted effect = "a plan of recover interrupted"
	lossCounted     effect = "a loss of records counted"
	onlyArchived    effect = "records that only the archive had"
	storeFailed     effect = "a store that failed during a recovery"
	restoredAs      effect = "a topic restored under a new name"
	restoredInPlace effect = "a topic restored in place"
	restoredDeleted effect = "a deleted topic restored"
	restoredCluster effect = "a cluster restored under load"

	committedTruncated effect = "a truncation below a high watermark, with a consent"
)

// The effects of the routine steps.
const (
	majorityReturned   effect = "a restart of all nodes after which one stayed down"
	servedWithoutStore effect = "a restart of all nodes while the store was down"
	directoryRenamed   effect = "a data directory renamed"
	machineIDReplaced  effect = "a machine ID replaced"
	retentionLowered   effect = "a harmless retention in the settings"
	retentionHeld      effect = "a harmful retention in the settings"
)

// The effects of the steps on history.
const (
	recordsTiered     effect = "records in a history"
	recordsUndeleted  effect = "records undeleted"
	packDeleted       effect = "a released history pack deleted"
	pastHistory       effect = "damage with history"
	copyPaused        effect = "uploads paused"
	tieringEnded      effect = "tiering turned off"
	storeOutage       effect = "all nodes restarted without the store"
	packPutBack       effect = "a damaged history pack put back"
	packRewritten     effect = "a damaged history pack rewritten"
	packLost          effect = "the loss of a history pack accepted"
	manifestsLost     effect = "the newest manifests lost"
	uncleanElection   effect = "an unclean election below the history's end"
	uploadDeposed     effect = "a leader cut off during an upload"
	cloneDeleted      effect = "history deleted by a copy of the cluster"
	packReturned      effect = "discarded records returned"
	packWithheld      effect = "a history pack offline"
	storeLocked       effect = "a deletion refused by the store"
	cloneHeld         effect = "a clone held back for four windows"
	movedRolling      effect = "the archive moved node by node"
	archiveMoved      effect = "the archive moved"
	restoredElsewhere effect = "a cluster restored with another archive"
	restoredToDisks   effect = "a cluster restored without an archive"
)

// The moments at which a disaster can strike.
const (
	duringFailover     effect = "damage during a failover"
	duringReassignment effect = "damage during a reassignment"
	duringFork         effect = "damage with forked logs"
	forkCommitted      effect = "damage after a consumer has read one branch of a fork"
	clientsRunning     effect = "a recovery with running clients"
	struckSoon         effect = "damage right after a recovery"
)

// The excuses for a missing or repeated record, or a reused offset. Each is a limit in the manual.
const (
	excusedRollback effect = "excused: records after a rollback that nothing shows"
	excusedReuse    effect = "excused: offsets reused after a rollback that nothing shows"
	excusedRepeat   effect = "excused: a record may be repeated after a rollback that nothing shows"
	excusedArchived effect = "excused: archived records after a rollback while the store was down"
	excusedBranch   effect = "excused: a branch of which no file shows that it was committed"
)

var (
	excuses       = []effect{excusedRollback, excusedReuse, excusedRepeat, excusedArchived, excusedBranch}
	momentEffects = []effect{
		duringFailover, duringReassignment, duringFork, forkCommitted, clientsRunning, struckSoon, pastRecovery,
		planApplied, lossCounted,
	}
	commonHistoryEffects = []effect{recordsTiered, recordsUndeleted, packDeleted, pastHistory}
	historyEffects       = []effect{
		copyPaused, tieringEnded, storeOutage, packPutBack, packRewritten, packLost, manifestsLost, uncleanElection,
		uploadDeposed, cloneDeleted, archiveMoved, restoredElsewhere, restoredToDisks, planApplied, restoredAs,
		restoredInPlace, restoredCluster, packReturned, packWithheld, storeLocked, cloneHeld, movedRolling,
	}
	pasts = []effect{
		pastGrowth, pastReplacement, pastRemoval, pastTransactions, pastArchive, pastTakeover, pastGrownTakeover,
		pastCompaction, pastRecovery, pastRemovedRecord,
	}
	routineEffects = []effect{
		majorityReturned, servedWithoutStore, directoryRenamed, machineIDReplaced, retentionLowered, retentionHeld,
	}
	stepEffects = []effect{
		sizeEffect(1), sizeEffect(3), sizeEffect(5), planApplied, planInterrupted, lossCounted, onlyArchived,
		storeFailed, restoredAs, restoredInPlace, restoredDeleted, restoredCluster,
	}
)

func sizeEffect(nodes int) effect { return effect(fmt.Sprint("damage in a cluster of size ", nodes)) }

const effectPrefix = "#   effect: "

// report prints an effect, for the process that runs all seeds.
func (e effect) report() { fmt.Println(effectPrefix + e) }

// reportPast reports what a cluster has been through.
func (c *site) reportPast() {
	sizeEffect(len(c.Machines)).report()
	c.past[pastGrownTakeover] = c.past[pastTakeover] && c.past[pastGrowth]
	for _, e := range pasts {
		if c.past[e] {
			e.report()
		}
	}
}

// notePastOfRecords notes what the content of a topic proves. The content must agree with the history.
func (c *site) notePastOfRecords(h *history, content []stored) {
	if slices.ContainsFunc(content, func(r stored) bool { return h.records[r.serial].isTransactional }) {
		c.past[pastTransactions] = true
	}
	acknowledged := 0
	for _, r := range h.records {
		if (r.isRemoved && r.outcome == discarded) || h.goneBefore > 0 {
			c.past[pastRemovedRecord] = true
		}
		if r.outcome == committed {
			acknowledged++
		}
	}
	if h.isCompacted && len(content) < acknowledged {
		c.past[pastCompaction] = true
	}
}

// improvisePast runs the sequences that single random steps would complete too rarely.
func (s *simulation) improvisePast() {
	c := s.lastSite()
	oneIn := func(n int) bool { return s.Rand.IntN(n) == 0 }
	if len(c.Machines) == 1 && !oneIn(3) {
		s.do("grow")
	}
	if len(c.Machines) == 3 && oneIn(3) {
		s.do("add-node", "rebalance")
	}
	if len(c.Machines) > 3 && oneIn(2) {
		s.do("drain", "end-drain")
	}
	if len(c.Machines) > 1 && oneIn(8) {
		s.do("wipe")
	}
	if oneIn(4) {
		s.do("remove-record")
	}
	if oneIn(4) {
		s.do("disaster")
	}
}

// census counts the seeds that have had each effect.
type census struct {
	mu     sync.Mutex
	seeds  int
	counts map[effect]int
}

// A run of censusSeeds seeds must have had each common effect in minCommonSeeds of them, and each other one at all.
const (
	censusSeeds    = 300
	minCommonSeeds = 30
)

func (c *census) add(output string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seeds++
	for _, line := range slices.Compact(slices.Sorted(strings.SplitSeq(output, "\n"))) {
		if e, ok := strings.CutPrefix(line, effectPrefix); ok {
			c.counts[effect(e)]++
		}
	}
}

func (c *census) report(t *testing.T, common, others []effect) {
	fmt.Printf("of %d seeds that have passed:\n", c.seeds)
	for _, e := range slices.Concat(common, others) {
		fmt.Printf("%5d  %s\n", c.counts[e], e)
		minimum := 1
		if slices.Contains(common, e) {
			minimum = minCommonSeeds
		}
		if c.seeds >= censusSeeds && c.counts[e] < minimum {
			t.Errorf("only %d of %d seeds had %s, want at least %d", c.counts[e], c.seeds, e, minimum)
		}
	}
	for _, e := range excuses {
		fmt.Printf("%5d  %s\n", c.counts[e], e)
	}
}
