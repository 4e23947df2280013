package sim

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/raftdump"
	"chronik.dev/chronik/repair/cluster/clusterplan"
	"chronik.dev/chronik/test/sim/world"
)

// disaster is an outage of a whole cluster, in which any number of nodes lose data.
type disaster struct {
	*simulation
	site    *site
	entries []string // of the list that names the damage

	snapshots  map[*world.Machine]*vfstest.Mem
	snapshotAt map[*world.Machine]time.Time
	late       *topic // created after the snapshots
	altered    *topic // has got lateSetting after the snapshots; may be nil
	forked     *topic // see forkLogs; may be nil
	forkNodes  []*world.Machine

	ending  string            // stop, kill or power
	layout  kadm.TopicDetails // at that time
	voters  []*world.Machine
	wasDown map[*world.Machine]bool
	damages map[*world.Machine]string
	// These are the metadata and the voters after all nodes have ended, and before the damage. In a cluster with
	// learners, a node that stops early may have passed its vote on.
	lastImage  *metadata.Image
	lastVoters []*world.Machine

	damagedAt time.Time
	appliedAt time.Time          // when the last application of a plan has ended
	remains   remains            // after the damage
	archived  remains            // the part of them that the nodes can read in the archive when they start
	commits   map[commitKey]bool // see readCommits
	// storeFault is "start" or "apply" if the store fails for a while from then on.
	storeFault  string
	otherBranch otherBranch
	absent      []*world.Machine // see restartAbsent

	lost            []*world.Machine // the nodes that the operator has declared lost
	peers           string           // the list with which `recover` has said to start empty nodes, or ""
	hasNewID        bool             // no disk had the ID of the cluster
	isBehindArchive bool             // according to the last plan
	// hasChosenBranch means that the operator has discarded the records of one of two branches.
	hasChosenBranch bool
	stated          []planLoss
	votes           map[ballot]uint64
}

type ballot struct{ member, term uint64 }

// A damage is "snapshot", "host", "disk", or the patterns of the files that a node loses.
var (
	partialDamages = []string{
		"raft/hardstate.*", "raft", "raft/*.wal", "raft/snapshots", "wal", "wal/checkpoint.*", "identity.*",
		"raft+identity.*", "raft+wal", "topics/*-0", "topics/t1-0", "snapshot", "snapshot",
	}
	allDamages = append([]string{"disk", "disk", "host", "host"}, partialDamages...)
)

// drawDamage returns a list such as "3:raft+wal,1:host".
func (s *simulation) drawDamage() string {
	machines := s.lastSite().Machines
	var list []string
	kinds := partialDamages // one node keeps its disk, or there would be nothing to recover
	for _, i := range s.Rand.Perm(len(machines))[:max(1+s.Rand.IntN(len(machines)), 1+s.Rand.IntN(len(machines)))] {
		list = append(list, fmt.Sprintf("%d:%s", machines[i].Number, kinds[s.Rand.IntN(len(kinds))]))
		kinds = allDamages
	}
	if s.lastSite().hasArchive && s.Rand.IntN(3) == 0 {
		list = append(list, s.expand("store:start|store:apply"))
	}
	return strings.Join(list, ",")
}

// strike ends all nodes of a cluster under load, damages some, and lets the operator run `chronik recover`.
// Its arguments are the way in which the nodes end, the damage, and the number of applications to interrupt.
func (s *simulation) strike(a arguments) {
	c := s.lastSite()
	d := &disaster{
		simulation: s, site: c, ending: a[0], snapshots: map[*world.Machine]*vfstest.Mem{},
		damages: map[*world.Machine]string{}, votes: map[ballot]uint64{}, entries: strings.Split(a[1], ","),
		snapshotAt: map[*world.Machine]time.Time{}, wasDown: map[*world.Machine]bool{},
	}
	d.prepare()
	d.outdateSnapshots()
	d.layout = s.listTopics(c)
	d.voters = d.listVoters()
	d.awaitBadMoment()
	d.endCluster()
	d.readLastMetadata()
	d.noteVotes()
	terms := d.readTerms()
	if d.damage() {
		c.allowOperator("a disaster")
		c.reportPast()
		if len(s.topicsWithHistory()) > 0 {
			pastHistory.report()
		}
	}
	d.forgetUnknownTerms(terms)
	s.NoteDisks()
	d.stopShareGroups()
	d.readRemains()
	d.breakStoreAt("start")
	d.bringBack(a.number(2))
	if len(d.lost) > 0 {
		d.replaceLostNodes()
		d.bringBack(a.number(2))
	}
	s.stopClients(nil) // the outcome of each write must be final before it is judged
	d.acceptLosses()
	d.checkBranchIsReported()
	if s.strikesSoon = d.has("next:soon"); s.strikesSoon {
		s.checkTopicFacts()
		s.locked(d.checkNewOffsets)
		s.startClients()
		return
	}
	if s.watch != nil {
		s.readOld(s.topicsWithHistory()...) // the archive may not have been taken over yet
	}
	s.checkAtRest()
	s.locked(d.checkNewOffsets)
	d.checkBranchIsKept()
	d.checkAgreement()
	s.settle()
	c.mayTakeOverArchive = false
	s.startClients()
}

func (d *disaster) has(entry string) bool { return slices.Contains(d.entries, entry) }

// prepare brings the cluster into the state of which the snapshots are taken.
func (d *disaster) prepare() {
	d.disasters++
	if d.strikesSoon {
		struckSoon.report()
	} else {
		d.check()
		if d.site.hasArchive {
			d.awaitArchive(d.site)
			d.site.past[pastArchive] = true
		}
	}
	if d.has("during:fork") && len(d.site.Machines) >= 3 {
		d.prepareFork()
	}
}

// endCluster ends all nodes, and the faults of awaitBadMoment.
func (d *disaster) endCluster() {
	for _, m := range d.site.Machines {
		d.wasDown[m] = !m.IsReady()
	}
	ends := map[string]func(...*world.Machine){"stop": d.site.stopAll, "kill": d.Kill, "power": d.CutPower}
	d.endNodes(ends[d.ending], d.site.Machines...)
	d.Reconnect()
	for _, m := range d.site.Machines {
		m.RestoreDisk()
	}
	if d.has("clients:running") {
		time.Sleep(2*d.pace + time.Second) // the clients take the last responses
		d.reportViolations()
		clientsRunning.report()
	} else {
		d.stopClients(nil)
	}
}

// stopShareGroups stops the share groups if the damage may have taken their settings. They would receive aborted
// records and skip others, until the operator has repeated those settings.
func (d *disaster) stopShareGroups() {
	hasRaft := func(m *world.Machine) bool { return !d.hasLost(m, "raft") }
	for _, g := range d.groups {
		if g.kind == "share" && !slices.ContainsFunc(d.site.Machines, hasRaft) {
			g.stop()
		}
	}
}

func (d *disaster) listVoters() []*world.Machine {
	client := d.site.Client(clientOptions...)
	defer client.Close()
	request := kmsg.NewPtrDescribeQuorumRequest()
	request.Topics = []kmsg.DescribeQuorumRequestTopic{
		{Topic: "__cluster_metadata", Partitions: make([]kmsg.DescribeQuorumRequestTopicPartition, 1)},
	}
	response, err := request.RequestWith(world.Within(requestTimeout), client)
	d.require("a healthy cluster does not describe its quorum", err)
	isVoter := map[int]bool{}
	for _, voter := range response.Topics[0].Partitions[0].CurrentVoters {
		isVoter[int(voter.ReplicaID)] = true
	}
	return slices.DeleteFunc(slices.Clone(d.site.Machines), func(m *world.Machine) bool { return !isVoter[m.NodeID] })
}

const lateSetting = "max.message.bytes"

// lateValue returns a value of lateSetting that no earlier disaster has used.
func (d *disaster) lateValue() string { return fmt.Sprint(2_000_000 + d.disasters) }

// outdateSnapshots takes a snapshot of each disk, and then changes records and metadata.
func (d *disaster) outdateSnapshots() {
	time.Sleep(2 * time.Second)
	machines := d.site.Machines
	if d.has("snapshots:apart") {
		machines = d.shuffleMachines()
	}
	for i, m := range machines {
		if i > 0 && d.has("snapshots:apart") {
			time.Sleep(time.Duration(d.Rand.IntN(6000)) * time.Millisecond)
		}
		d.snapshotAt[m] = time.Now()
		d.snapshots[m] = m.Disk().Kill()
	}
	for _, t := range d.liveTopics() {
		if t.isIdle {
			d.checkWritable(t)
		}
	}
	if topics := d.liveTopics(); len(topics) > 0 {
		d.altered = topics[0]
		line := fmt.Sprintf("config set topic %s %s=%s", d.altered.name, lateSetting, d.lateValue())
		d.require(line, d.site.Run(line).Err())
	}
	name := fmt.Sprint("late", d.disasters)
	d.createTopic(arguments{name, "3", "delete"})
	if d.late = d.topics[name]; d.late.exists.is(true) { // a drain may have left too few nodes
		d.checkWritable(d.late)
	}
	time.Sleep(2 * time.Second) // no node can notice the loss of another's last second
	if d.watch != nil {
		time.Sleep(time.Duration(d.Rand.IntN(25)) * time.Second) // the history passes what the snapshots know
	}
}

// damage applies the entries, and reports whether any node has lost something.
func (d *disaster) damage() bool {
	for _, entry := range d.entries {
		node, kind, _ := strings.Cut(entry, ":")
		if node == "store" {
			d.storeFault = kind
		}
		if node == "low" {
			onMachine((*simulation).breakDisk)(d.simulation, arguments{kind, "low"})
		}
		if node == "absent" {
			d.absent = append(d.absent, d.selectMachines(kind)...)
		}
		for _, m := range d.selectMachines(node) {
			switch kind {
			case "snapshot":
				m.SetDisk(d.snapshots[m])
			case "host":
				d.lost = append(d.lost, m)
			case "disk":
				m.RemoveFiles(m.DataDir(), "*")
			default:
				if m.RemoveFiles(ownDir(m), strings.Split(kind, "+")...) == 0 {
					continue
				}
			}
			d.damages[m] = kind
		}
	}
	return len(d.damages) > 0
}

// readRemains reads the archive, and then the disks of the nodes that are not lost.
func (d *disaster) readRemains() {
	d.damagedAt = time.Now()
	d.archived = remains{}
	d.remains = remains{}
	if d.site.hasArchive {
		d.readArchive(d.remains)
		d.notePoint()
	}
	for id, p := range d.remains {
		d.archived[id] = &partitionRemains{copies: maps.Clone(p.copies)}
	}
	for _, m := range d.site.Machines {
		if !slices.Contains(d.lost, m) {
			d.readDisk(d.remains, m)
		}
	}
	if len(d.lost) > 0 {
		returned := remains{}
		d.readDisk(returned, d.lost[0])
		for id, p := range d.remains {
			p.returned = returned[id]
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, t := range d.liveTopics() {
		mayBeGone := t.allowedDeletions(nil)
		for _, r := range t.records {
			c, _ := d.remains.of(d.layout[t.name].ID, r.partition).find(r)
			if c.place == world.ArchiveDir && r.outcome == committed && !t.isCompacted && !mayBeGone(r) {
				onlyArchived.report()
				return
			}
		}
	}
}

const storeFaultTime = 30 * time.Second

// breakStoreAt lets the store fail for a while, if the damage asks for that at this moment.
func (d *disaster) breakStoreAt(moment string) {
	if d.storeFault != moment {
		return
	}
	d.storeFault = ""
	d.SetStore(world.StoreFailing)
	time.AfterFunc(storeFaultTime, func() { d.SetStore(world.StoreUp) })
	storeFailed.report()
}

// startWaiting starts a node as `recover` asks for, so that it stays reachable if it cannot serve.
func startWaiting(m *world.Machine) { m.Start("--set", "chronik.recovery.wait=true") }

// bringBack starts the nodes that are not lost, and runs `chronik recover` until it has nothing to do.
func (d *disaster) bringBack(interruptions int) {
	line := "recover -o json --bootstrap " + d.site.Bootstrap()
	for _, m := range d.site.Machines {
		if slices.Contains(d.lost, m) {
			line += fmt.Sprint(" --lost ", m.NodeID)
		} else {
			startWaiting(m)
		}
	}
	time.Sleep(time.Duration(5+d.Rand.IntN(12)) * time.Second)
	d.restartAbsent()
	keep := ""
	var plan clusterplan.Plan
	var loss planLoss
	for round := range 12 {
		time.Sleep(time.Duration(3+2*round) * time.Second)
		d.checkExits()
		d.noteVotes()
		plan, loss = d.makePlan(line + keep)
		isWaiting := slices.ContainsFunc(plan.Nodes, func(n stats.NodeRow) bool {
			return n.State != stats.StateServing && n.State != stats.StateSilent
		})
		switch {
		case len(plan.Options) > 1:
			d.hasChosenBranch = true
			keep = fmt.Sprint(" --keep ", *plan.Options[d.Rand.IntN(len(plan.Options))].Keep)
		case plan.ID != "":
			d.stated = append(d.stated, loss)
			d.hasNewID = d.hasNewID || plan.ClusterID == ""
			d.apply(plan.Next[len(plan.Next)-1], interruptions > 0)
			interruptions--
		case len(loss.Partitions) > 0 && (d.has("store:start") || d.has("store:apply")):
			// The store is back, and the leaders have yet to read it. Only then is there something to apply.
		case !plan.IsBlocked && !isWaiting:
			d.isBehindArchive = plan.IsBehindArchive
			return
		}
	}
	d.failf("the cluster does not come back: %s %q", plan.Diagnosis, plan.Next)
}

// restartAbsent kills the nodes that the damage names with "absent:NODE", and starts one after each half minute.
func (d *disaster) restartAbsent() {
	d.endNodes(d.Kill, d.absent...)
	for _, m := range d.absent {
		time.Sleep(30 * time.Second)
		startWaiting(m)
	}
	d.absent = nil
}

func (d *disaster) makePlan(line string) (clusterplan.Plan, planLoss) {
	r := d.exec(world.Command{Line: line})
	var document struct{ Data clusterplan.Plan }
	if (r.Code != 0 && r.Code != exitRefused) || json.Unmarshal([]byte(r.Stdout), &document) != nil {
		d.failf("recover makes no plan: %v", r.Err())
	}
	plan := document.Data
	fmt.Printf("#   recover: %s\n", plan.Diagnosis)
	for _, text := range slices.Concat(plan.Actions, plan.Loss.Describe()) {
		fmt.Printf("#     %.110s\n", text)
	}
	var stated struct{ Data struct{ Loss planLoss } }
	d.Must(json.Unmarshal([]byte(r.Stdout), &stated))
	return plan, stated.Data.Loss
}

// apply applies a plan. With interrupt, the command or some nodes end after a random number of writes.
func (d *disaster) apply(line string, interrupt bool) {
	command := world.Command{Line: line + " --timeout 3m"}
	var victims []*world.Machine
	if interrupt && d.Rand.IntN(4) == 0 {
		command.KillAfter = 1 + d.Rand.IntN(30)
	} else if interrupt {
		for _, m := range d.site.Machines {
			if m.IsRunning() && d.Rand.IntN(2) == 0 {
				m.KillAfterWrites(1 + d.Rand.IntN(1+d.Rand.IntN(200)))
				victims = append(victims, m)
			}
		}
	}
	p := d.Start(command)
	time.Sleep(time.Duration(d.Rand.IntN(500)) * time.Millisecond)
	d.breakStoreAt("apply")
	killed := 0
	for !p.HasExited() {
		time.Sleep(time.Duration(1+d.Rand.IntN(1+min(19, 10*len(victims)))) * time.Second)
		killed += d.restartKilled(victims)
	}
	for _, m := range victims {
		m.KillAfterWrites(0)
	}
	killed += d.restartKilled(victims)
	r := p.Wait()
	d.appliedAt = time.Now()
	d.Tracef("exit code %d\n%s", r.Code, r.Output())
	fmt.Printf("#   the application exits with %d, and %d nodes were killed\n", r.Code, killed)
	d.checkOwnFault(line, r)
	if killed > 0 || r.Code == world.Killed {
		planInterrupted.report()
	} else if r.Code != 0 && r.Code != exitStale && !d.needsSecondPlan(r.Output()) {
		d.failf("the plan fails: %v\n%s", r.Err(), d.site.Run("cluster status").Output())
	}
	if r.Code == 0 {
		planApplied.report()
		d.site.past[pastRecovery] = true
	}
	if m := advisedPeers.FindStringSubmatch(r.Output()); m != nil {
		d.peers = m[1]
	}
}

// needsSecondPlan reports whether a node has learned only from the cluster that it has an only replica, or only
// from a repaired identity that it was restored; see "A replica is blocked" in the manual.
func (d *disaster) needsSecondPlan(output string) bool {
	damages := strings.Join(slices.Collect(maps.Values(d.damages)), ",")
	if strings.Contains(output, "still waits for partitions to serve") {
		return strings.Contains(damages, "identity") && strings.Contains(damages, "snapshot")
	}
	return strings.Contains(output, "has its only replica on this node; make a new plan") &&
		slices.ContainsFunc(d.site.Machines, func(m *world.Machine) bool {
			return d.damages[m] == "raft+wal" && strings.Contains(output, fmt.Sprintf("node %d does not", m.NodeID))
		})
}

// restartKilled starts the nodes that have been killed, and returns their number. Some have also lost what they had not
// fsynced.
func (d *disaster) restartKilled(victims []*world.Machine) (count int) {
	for _, m := range victims {
		if m.IsRunning() || m.Process().Wait().Code != world.Killed {
			continue
		}
		if d.Rand.IntN(2) == 0 {
			m.SetDisk(m.Disk().CrashMode(d.Rand, vfstest.Random))
		}
		startWaiting(m)
		count++
	}
	return count
}

// replaceLostNodes gives empty disks to all lost nodes but the first, which returns with its old one.
func (d *disaster) replaceLostNodes() {
	for i, m := range d.lost {
		if i == 0 && !d.hasNewID { // the volume of another cluster is always rejected
			fmt.Printf("#   node %d returns\n", m.Number)
			continue
		}
		m.Wipe()
		if d.peers != "" {
			configure(m, d.peers)
		}
	}
	d.lost = nil
}

// noteVotes reads the vote of each node whose HardState is intact, and checks that no member votes twice in a term.
func (d *disaster) noteVotes() {
	for _, m := range d.site.Machines {
		state, err := readRaftState(m)
		if err != nil || state.StartupReport == nil || state.StartupReport.Vote == 0 {
			continue
		}
		if r := state.State.Image().Recovery; r != nil && d.isOutrankedByPast(r) {
			d.failf("node %d has begun recovery epoch %d again, so a lost node could exclude it", m.Number, r.Epoch)
		}
		b := ballot{state.Member, state.StartupReport.Term}
		if vote, hasVoted := d.votes[b]; hasVoted && vote != state.StartupReport.Vote && !d.isRollbackHidden() {
			d.failf("node %d has voted twice in term %d", m.Number, b.term)
		}
		d.votes[b] = state.StartupReport.Vote
	}
}

// isOutrankedByPast reports whether a new recovery has an epoch that the cluster has used before the damage.
func (d *disaster) isOutrankedByPast(r *metadata.Recovery) bool {
	return d.lastImage.Recovery != nil && r.ID != d.lastImage.Recovery.ID && r.Epoch <= d.lastImage.Recovery.Epoch
}

// forgetUnknownTerms drops the votes in the terms of which no remaining disk knows; see docs/internals/rules/raft.md.
// terms has the last term of each node before the damage.
func (d *disaster) forgetUnknownTerms(terms map[*world.Machine]uint64) {
	var known uint64
	for m, term := range terms {
		if !d.hasLost(m, "raft+") {
			known = max(known, term)
		}
	}
	for m, kind := range d.damages {
		if state, err := readRaftState(m); kind == "snapshot" && err == nil {
			maps.DeleteFunc(d.votes, func(b ballot, _ uint64) bool {
				return b.member == state.Member && b.term > max(known, state.Term)
			})
		}
	}
}

func (d *disaster) readTerms() map[*world.Machine]uint64 {
	terms := map[*world.Machine]uint64{}
	for _, m := range d.site.Machines {
		if state, err := readRaftState(m); err == nil {
			terms[m] = state.Term
		}
	}
	return terms
}

func readRaftState(m *world.Machine) (*raftdump.RecoverableState, error) {
	dir, err := raftdump.Open(raftdump.Options{FS: m.Disk().Kill(), Path: ownDir(m)})
	if err != nil {
		return nil, err
	}
	return dir.RecoverableState()
}

// checkAgreement stops the nodes, and checks that they have the same metadata.
func (d *disaster) checkAgreement() {
	c := d.site
	d.stopClients(nil)
	d.endNodes(c.stopAll, c.Machines...)
	d.noteVotes()
	if len(c.Machines) > 1 {
		r := d.exec(world.Command{Line: "raft compare", Args: dataDirs(c.Machines)})
		d.require("the nodes of a healthy cluster differ", r.Err())
	}
}
