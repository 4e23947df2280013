package sim

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/test/sim/world"
)

// repairNode does what an on-call engineer does with a node that is down.
func (s *simulation) repairNode(m *world.Machine, _ arguments) {
	s.endNodes(s.Kill, m)
	s.endDiskFaults(m)
	s.followDoctor(m)
	m.Start()
}

// recoverFrom destroys all other disks of a healthy cluster under load, if the survivor has a replica of everything.
func (s *simulation) recoverFrom(survivor *world.Machine, _ arguments) {
	c := s.siteOf(survivor)
	if len(c.Machines) != 3 || c.drained != nil {
		skip("the cluster does not have three nodes in service")
		return
	}
	s.check()
	time.Sleep(3 * time.Second)
	hasAll := true
	s.listTopics(c).EachPartition(func(p kadm.PartitionDetail) {
		hasAll = hasAll && slices.Contains(p.ISR, int32(survivor.NodeID))
	})
	if !hasAll {
		skip("the survivor lacks a replica")
		return
	}
	s.endNodes(s.CutPower, c.Machines...)
	for _, m := range c.Machines {
		if m != survivor {
			m.Wipe()
			s.Must(m.Disk().Mkdir(m.DataDir()))
		}
	}
	// The survivor may lack replicas of topics in the trash, and the plan states that loss as unknown.
	s.forgetDeletedTopics()
	c.allowOperator("the loss of most disks")
	s.followDoctor(c.Machines...)
	s.check()
	c.past[pastRecovery] = true
}

// removeRecord stops a healthy cluster, and removes a record of partition 0 from every replica.
func (s *simulation) removeRecord(t *topic, _ arguments) {
	s.checkAtRest()
	s.stopClients(nil)
	defer s.startClients()
	var content []stored
	if t.exists.value && !t.isCompacted && t.retention >= defaultRetention {
		content = slices.DeleteFunc(s.read(t, t.home), func(r stored) bool { return r.partition != 0 })
	}
	if len(content) == 0 {
		skip("the topic has no record that would stay")
		return
	}
	if t.mayHaveHistory {
		content = content[max(0, len(content)-20):] // these lie on both sides of the history's end
	}
	r := t.records[content[s.Rand.IntN(len(content))].serial]
	replicas := s.listTopics(t.home)[t.name].Partitions[0].Replicas
	s.endNodes(t.home.stopAll, t.home.Machines...)
	if s.removeFromReplicas(t, r, replicas) {
		r.write = &write{outcome: discarded}
		r.isRemoved = true
	}
	s.settle()
}

var advisedUndo = regexp.MustCompile(`chronik repair undo .*`)

// removeFromReplicas reports whether it has removed a record from all replicas. If one of them knows that the history
// has the record, the others get it back.
func (s *simulation) removeFromReplicas(t *topic, r *record, replicas []int32) bool {
	var undoLines []string
	for _, m := range t.home.Machines {
		if !slices.Contains(replicas, int32(m.NodeID)) {
			continue
		}
		line := fmt.Sprintf("wal truncate %s --partition %s-0 --offset %d-%[3]d --apply --accept-loss 1",
			m.DataDir(), t.name, r.offset)
		result := s.exec(world.Command{Line: line})
		if result.Code == exitRefused && t.mayHaveHistory {
			for _, undo := range undoLines {
				s.require(undo, s.exec(world.Command{Line: undo}).Err())
			}
			skip("the record is in the history")
			return false
		}
		s.require(line, result.Err())
		undoLines = append(undoLines, advisedUndo.FindString(result.Output()))
	}
	return true
}

// awaitArchive returns a time before which everything acknowledged is in the archive.
func (s *simulation) awaitArchive(c *site) time.Time {
	var began time.Time
	s.require("the archive does not catch up", world.Retry(3*time.Minute, func() error {
		began = time.Now()
		r := c.Run("archive status --wait 1m -o json")
		// The archive of a standby that does not copy everything stays degraded. The restore shows what it has.
		isCopied := !slices.ContainsFunc(s.link.TopicStates, func(t struct{ Name, State string }) bool {
			return !s.link.copies(&topic{name: t.Name})
		})
		if !isCopied && strings.Contains(r.Stdout, `"unfollowed"`) {
			time.Sleep(time.Until(began.Add(time.Minute)))
			return nil
		}
		return r.Err()
	}))
	return began
}

// isAfter returns a test for the records that may be missing from a point that has everything before a time.
func isAfter(t time.Time) func(*record) bool {
	return func(r *record) bool { return r.outcome != committed || !r.decidedAt.Before(t) }
}

// restoreAs restores a copy of a topic, whatever faults are active.
func (s *simulation) restoreAs(t *topic, a arguments) {
	if s.topics[a[0]] != nil || !t.home.hasArchive || !t.exists.is(true) {
		skip("it needs an archive, a topic that exists, and a new name")
		return
	}
	s.stopProducers(t) // so that the copy's history is complete
	defer s.startClients()
	archived := time.Now()
	if t.home.Run("archive status --wait 15s").Code != 0 {
		skip("the archive is behind")
		return
	}
	restored := new(*t)
	restored.name = a[0]
	restored.id = [16]byte{}
	restored.exists = fact[bool]{}
	restored.isInTrash = false
	s.locked(func() {
		restored.history = t.clone()
		restored.doubt(isAfter(archived))
		restored.doubtRemovals()
	})
	s.topics[restored.name] = restored
	// The command waits for a live node whose disk hangs, and names it. An operator then repairs that disk.
	machines := slices.Clone(t.home.Machines)
	defer time.AfterFunc(2*time.Minute, func() {
		for _, m := range machines {
			m.RestoreDisk()
		}
	}).Stop()
	restored.exists.note(s.change(t.home, "topic restore %s --as %s --apply", t.name, restored.name), true)
	if restored.exists.is(true) {
		restoredAs.report()
	}
}

// restoreInPlace sets a topic and its groups back by some seconds.
func (s *simulation) restoreInPlace(t *topic, _ arguments) {
	if !t.home.hasArchive {
		return
	}
	s.check()
	s.locked(t.doubtRemovals)
	if !t.exists.is(true) {
		s.restoreDeleted(t)
		return
	}
	t.isRecreated = true
	archived := s.awaitArchive(t.home)
	point := time.Now()
	time.Sleep(4 * time.Second)
	s.stopClients(t)
	s.awaitArchive(t.home)
	line := fmt.Sprintf("topic restore %s --at %s --replace --groups --apply", t.name, point.Format(time.RFC3339Nano))
	r := s.runChange(t.home, line)
	if r.Code == world.Killed {
		r = s.runChange(t.home, line)
	}
	s.require("a healthy cluster does not restore "+t.name, r.Err())
	restoredInPlace.report()
	t.id = [16]byte{}
	s.locked(func() {
		t.doubt(isAfter(archived))
		for _, r := range t.records {
			if r.sentAt.After(point.Add(time.Second)) {
				r.write = &write{outcome: discarded}
			}
		}
	})
	for _, g := range s.groupsOf(t) {
		g.forgetAfter(archived)
		g.forgottenAt = time.Now() // the output of the group is not set back
		if g.kind == "share" {
			g.forgetAll() // the restore of a topic carries only the start offsets of share groups
		}
	}
	s.startClients()
}

// restoreDeleted restores a topic from the archive, which has all its records if the topic went to the trash.
func (s *simulation) restoreDeleted(t *topic) {
	if !t.isInTrash {
		skip("the archive may lack the end of the deleted topic")
		return
	}
	s.awaitArchive(t.home)
	s.killAfter = 0
	s.require("a healthy cluster does not restore "+t.name, t.home.Run("topic restore "+t.name+" --apply").Err())
	restoredDeleted.report()
	t.id = [16]byte{}
	t.exists.value = true
	t.isRecreated = true
	// The last point of the topic may precede its last changes.
	t.forgetChanges()
	for _, g := range s.groupsOf(t) {
		g.forgetAll()
	}
	s.startClients()
}

// restoreCluster destroys all disks under load, and restores the archive to the same machines.
func (s *simulation) restoreCluster(arguments) { s.restoreUnderLoad(s.lastSite().archiveDir) }

func (s *simulation) restoreUnderLoad(newArchive string) {
	c := s.lastSite()
	if !c.hasArchive {
		return
	}
	s.check()
	archived := s.awaitArchive(c)
	time.Sleep(time.Duration(s.Rand.IntN(6000)) * time.Millisecond)
	s.endNodes(s.CutPower, c.Machines...)
	s.stopClients(nil)
	s.locked(func() {
		for _, t := range slices.Concat(sorted(s.topics), s.outputs) {
			for _, r := range t.records {
				if r.outcome == committed && !r.decidedAt.Before(archived) {
					r.decide(undecided) // for the whole transaction, which must stay atomic
				}
			}
		}
	})
	for _, g := range s.groups {
		g.forgetAfter(archived)
	}
	s.restoreArchive(c, newArchive, false)
	s.check()
	restoredCluster.report()
}

var lastWholePoint = regexp.MustCompile(`restore the last whole point before it with --at (\d+)`)

// restoreArchive replaces a cluster that is down with the newest point of its archive. If the new cluster has another
// archive or none, the old one is out of reach afterwards.
func (s *simulation) restoreArchive(c *site, newArchive string, isAfterShutdown bool) {
	source := c.archiveDir
	c.setArchive(newArchive)
	s.require("archive verify", s.exec(world.Command{Line: "archive verify --deep " + source}).Err())
	time.Sleep(2 * time.Minute) // an archive that was written a moment ago cannot be continued
	for _, m := range c.Machines {
		m.Wipe()
	}
	for _, t := range s.topics {
		s.locked(t.doubtRemovals)
	}
	// The restore creates a new cluster.
	c.configureFounders()
	clear(c.past)
	c.drained = nil
	c.allowOperator("the loss of all disks")
	s.forgetTrash()
	c.Start("--restore", source, "--continue-archive")
	// The last nodes of a shutdown still add points, in which the partitions of the others have no leader.
	if isAfterShutdown {
		time.Sleep(5 * time.Second)
		if m := lastWholePoint.FindStringSubmatch(c.Machines[0].Log()); m != nil {
			isDown := func(m *world.Machine) bool { return !m.IsRunning() }
			s.Kill(slices.DeleteFunc(slices.Clone(c.Machines), isDown)...)
			c.Start("--restore", source, "--continue-archive", "--at", m[1])
		}
	}
	for _, m := range c.Machines {
		s.require("the archive is verified, but cannot be restored", world.Retry(time.Minute, func() error {
			if m.IsReady() {
				return nil
			}
			return errors.New(lastLines(m.Log()))
		}))
	}
	if newArchive != source {
		s.Must(s.ArchiveDisk().Rename(source, source+"-abandoned"))
		map[bool]effect{true: restoredElsewhere, false: restoredToDisks}[c.hasArchive].report()
	}
}
