package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/sim/world"
)

// historyAttacks begin by making the cluster healthy. They need a cluster with the word "history".
var historyAttacks = []action{
	{"mistake TOPIC retention|delete-records none|power|store", 4, onTopic((*simulation).undoMistake)},
	{"outage failing|hanging", 2, (*simulation).restartWithoutStore},
	{"damage-history TIERED flip|remove put-back|check|return", 3, onTopic((*simulation).damageHistory)},
	{"lose-manifests 1|6|12", 2, (*simulation).loseManifests},
	{"unclean NEW-TOPIC with-archive|without-archive", 3, (*simulation).electUnclean},
	{"clone TIERED purge|untier|delete-records", 2, onTopic((*simulation).runClone)},
	{"lasting-clone TIERED purge|untier|delete-records", 2, onTopic((*simulation).runLastingClone)},
	{"withhold TIERED", 3, onTopic((*simulation).withholdPack)},
	{"lock-store", 0, (*simulation).lockStore},
	{"move-rolling replicated|copied", 4, (*simulation).moveRolling},
	{"move-archive", 1, (*simulation).moveArchive},
	{"restore-elsewhere", 1, (*simulation).restoreElsewhere},
	{"restore-to-disks", 0, func(s *simulation, _ arguments) { s.restoreUnderLoad("") }},
	{"windows 3", 0, (*simulation).awaitWindows},
}

// restartAll kills and starts all nodes, which empties their caches.
func (s *simulation) restartAll(c *site) {
	s.endNodes(s.Kill, c.Machines...)
	c.Start()
	time.Sleep(8 * time.Second)
}

// restartWithoutStore restarts every replica while the store is down. The fault stays.
func (s *simulation) restartWithoutStore(a arguments) {
	s.settle()
	s.breakStore(a)
	time.Sleep(3 * localRetention)
	s.checkHistory()
	s.restartAll(s.lastSite())
	s.awaitReady(s.lastSite())
	s.readOld(s.topicsWithHistory()...)
	storeOutage.report()
}

var advisedLoss = regexp.MustCompile(`chronik archive check .*--accept-loss \d+.*`)

// damageHistory damages a pack of partition 0. The operator then puts it back, or lets the cluster deal with it.
func (s *simulation) damageHistory(t *topic, a arguments) {
	s.check()
	c, disk := t.home, s.ArchiveDisk()
	pack, needed := s.drawPack(t)
	if pack == nil {
		skip("no pack has a record that must stay")
		return
	}
	name := path.Join(c.archiveDir, pack.Name)
	content, err := disk.Bytes(name)
	s.Must(err)
	s.Tracef("damage %s", name)
	c.allowOperator("the damage of a history pack")
	const spare = "/spare-pack"
	s.Must(disk.Rename(name, spare))
	lot := s.Rand.Int()
	if a[0] == "flip" {
		content[lot%len(content)] ^= 4
		s.Must(vfs.WriteFile(disk, name, content))
	}
	s.restartAll(c)
	client := c.Client(clientOptions...)
	defer client.Close()
	s.readAt(client, t, needed)
	if a[1] == "put-back" {
		s.Must(disk.Rename(spare, name))
	} else {
		s.damagedPacks = append(s.damagedPacks, pack.Name)
	}
	result := map[string]effect{"put-back": packPutBack, "check": packRewritten, "return": packRewritten}[a[1]]
	s.require("the damage of a history pack stays", world.Retry(2*time.Minute, func() error {
		r := c.Run("archive check --wait 1m")
		if r.Code != 0 && r.Code != exit.Corrupt {
			return r.Err()
		}
		if line := advisedLoss.FindString(r.Output()); line != "" && a[1] != "put-back" {
			s.checkStatedLoss(t, r.Output())
			s.acceptLossOfPack(t, pack)
			result = packLost
			s.require(line, s.exec(world.Command{Line: line}).Err())
		}
		time.Sleep(5 * time.Second) // a manifest lists the new pack
		return c.Run("cluster status").Err()
	}))
	if result == packLost && a[1] == "return" {
		s.Must(disk.Rename(spare, name))
		s.damagedPacks = s.damagedPacks[:len(s.damagedPacks)-1]
		s.awaitReturn(t, needed)
	}
	s.check()
	result.report()
}

// drawPack returns a record of partition 0 that must stay, and the history pack that has it. It prefers old records,
// which the backup's packs no longer have. Both results are nil if there is no such record.
func (s *simulation) drawPack(t *topic) (pack *archivepb.HistoryPack, needed *record) {
	lot := math.Pow(s.Rand.Float64(), 3)
	if !t.exists.value || t.retention < defaultRetention {
		return nil, nil
	}
	h := s.openArchive().History(ident.TopicPartition{TopicID: t.id})
	s.locked(func() {
		records := slices.DeleteFunc(t.listRequired(0), func(r *record) bool { return r.offset >= h.State.GetEnd() })
		if len(records) > 0 {
			needed = records[int(lot*float64(len(records)))]
			pack = h.At(needed.offset)
		}
	})
	return pack, needed
}

// acceptLossOfPack allows the records of a damaged pack to be missing, unless the archive has another copy.
func (s *simulation) acceptLossOfPack(t *topic, pack *archivepb.HistoryPack) {
	left := remains{}
	reader := s.openArchive().NewRangeReader(ident.TopicPartition{TopicID: t.id}, 0)
	s.readRange(left, reader, archive.Range{First: pack.First, End: pack.End})
	s.locked(func() {
		t.doubt(func(r *record) bool {
			_, survives := left.of(t.id, 0).find(r)
			isLost := r.partition == 0 && pack.First <= r.offset && r.offset < pack.End && !survives
			r.isStatedLost = r.isStatedLost || isLost
			return isLost
		})
	})
}

// loseManifests removes the newest manifests, which may be the only ones that list some history packs.
func (s *simulation) loseManifests(a arguments) {
	s.check()
	c := s.lastSite()
	time.Sleep(time.Duration(5000+s.Rand.IntN(6000)) * time.Millisecond)
	stored := s.openArchive()
	// The very newest may not be committed yet, in which case the cluster would only write it again.
	first := max(2, int(stored.Highest)-a.number(0))
	listed, err := archive.ListManifests(context.Background(), stored.Store, uint64(first), stored.Highest)
	s.Must(err)
	for _, m := range listed {
		s.Must(s.ArchiveDisk().Remove(path.Join(c.archiveDir, m.Name)))
	}
	if s.Rand.IntN(2) == 0 {
		s.restartAll(c)
	}
	s.takeArchiveBack(c)
	manifestsLost.report()
}

// awaitStatus waits until the status of a cluster has a text.
func (s *simulation) awaitStatus(c *site, text string) {
	s.require("the status lacks "+text, world.Retry(time.Minute, func() error {
		if r := c.Run("cluster status"); !strings.Contains(r.Stdout, text) {
			return errors.New(r.Output())
		}
		return nil
	}))
}

// takeArchiveBack expects a cluster to report that it has lost its archive, and follows the advice.
func (s *simulation) takeArchiveBack(c *site) {
	s.awaitStatus(c, "chronik archive take-over")
	s.readOld(s.topicsWithHistory()...)
	c.mayTakeOverArchive = true
	c.allowOperator("the loss of the archive's head")
	s.check()
	c.mayTakeOverArchive = false
	s.awaitArchive(c)
}

// runClone lets a copy of the cluster continue the archive and delete a topic's history, while the original is down.
// The copy runs on the same machines, with clones of their disks.
func (s *simulation) runClone(t *topic, a arguments) { s.runCloneAnd(t, a, func(siteDisks) {}) }

// runLastingClone is runClone, but the copy runs again for four windows after the original has shown a sign of life.
func (s *simulation) runLastingClone(t *topic, a arguments) {
	s.check()
	if pack, _ := s.drawPack(t); pack == nil {
		skip("no pack has a record that must stay")
		return
	}
	s.runCloneAnd(t, a, func(clones siteDisks) {
		c := t.home
		s.awaitStatus(c, "; this cluster serves ")
		originals := s.swapDisks(c, clones)
		c.Start()
		time.Sleep(4 * archiveWindow)
		s.awaitStatus(c, "was still serving records")
		s.swapDisks(c, originals)
		c.Start()
		cloneHeld.report()
	})
}

type siteDisks map[*world.Machine]*vfstest.Mem

// swapDisks stops a cluster and gives it other disks. It returns the previous ones.
func (s *simulation) swapDisks(c *site, disks siteDisks) siteDisks {
	s.endNodes(c.stopAll, c.Machines...)
	previous := siteDisks{}
	for m, disk := range disks {
		previous[m] = m.Disk().Kill()
		m.SetDisk(disk)
	}
	return previous
}

// runCloneAnd calls a function with the disks of the copy, before the original takes the archive back.
func (s *simulation) runCloneAnd(t *topic, a arguments, meanwhile func(clones siteDisks)) {
	s.checkAtRest()
	defer s.startClients()
	if !t.exists.value {
		skip("the topic does not exist")
		return
	}
	c := t.home
	s.stopClients(nil)
	s.endNodes(c.stopAll, c.Machines...)
	originals := siteDisks{}
	for _, m := range c.Machines {
		originals[m] = m.Disk().Kill()
	}
	s.settle()
	mistaken := new(*t) // the model of the original stays as it is
	switch a[0] {
	case "purge":
		s.change(c, "topic delete %s --yes --purge", t.name)
	case "untier":
		s.untier(mistaken, nil)
	default:
		s.deleteRecords(mistaken, nil)
	}
	s.awaitArchive(c)
	clones := s.swapDisks(c, originals)
	// If the original could read the store, it would take itself for a snapshot of the copy, and wait.
	s.SetStore(world.StoreFailing)
	c.Start()
	s.awaitReady(c)
	time.Sleep(10 * time.Second)
	s.SetStore(world.StoreUp)
	meanwhile(clones)
	s.takeArchiveBack(c)
	cloneDeleted.report()
}

// moveArchive gives the complete archive a new URL.
func (s *simulation) moveArchive(arguments) {
	s.settle()
	c, dir := s.lastSite(), s.newArchiveDir()
	s.endNodes(c.stopAll, c.Machines...)
	s.Must(s.ArchiveDisk().Rename(c.archiveDir, dir))
	c.setArchive(dir)
	s.settle()
	archiveMoved.report()
}

func (s *simulation) newArchiveDir() string {
	s.watch.archives++
	dir := fmt.Sprint(world.ArchiveDir, s.watch.archives)
	s.Must(s.ArchiveDisk().Mkdir(dir))
	return dir
}

// restoreElsewhere is restoreCluster for a new cluster that has another archive.
func (s *simulation) restoreElsewhere(arguments) { s.restoreUnderLoad(s.newArchiveDir()) }

// drawFinalArchive returns the archive of the cluster that the end of a run restores.
func (s *simulation) drawFinalArchive(c *site) string {
	if s.watch == nil {
		return c.archiveDir
	}
	return s.drawOne(c.archiveDir, c.archiveDir, s.newArchiveDir(), "")
}

// electUnclean creates a tiered topic with two replicas, and stops the follower until the history has passed the end of
// its log. It cuts the leader off in the middle of an upload, and elects the follower.
func (s *simulation) electUnclean(a arguments) {
	c := s.lastSite()
	if len(c.Machines) == 1 || c.drained != nil || s.topics[a[0]] != nil {
		skip("it needs three nodes in service, and a new name")
		return
	}
	s.check()
	t := s.addTopic(a[0], 1, false)
	s.require("create "+t.name, c.Run("topic create "+t.name+" --partitions 1 --replicas 2").Err())
	t.exists.value = true
	s.tier(t, nil)
	s.alterTopic(t, "min.insync.replicas=1")
	s.checkWritable(t)
	listed := s.listTopics(c)[t.name]
	t.id = listed.ID
	p := listed.Partitions[0]
	leader, follower := c.findNode(p.Leader), c.findNode(p.Replicas[0]+p.Replicas[1]-p.Leader)
	s.stopNode(follower)
	writer := &producer{topics: []*topic{t}}
	s.startProducer(writer)
	tieredEnd := s.awaitHistory(t, leader)
	archived := remains{}
	if a[1] == "with-archive" {
		s.readArchive(archived)
		time.Sleep(time.Second) // the newest manifest becomes the head
	}
	s.cutOffDuringUpload(t, leader)
	writer.stop()
	s.locked(func() {
		t.doubt(func(r *record) bool {
			_, survives := archived.of(t.id, 0).find(r)
			return r.offset >= tieredEnd && !survives
		})
	})
	s.electFollower(t, follower, a[1] == "without-archive")
	s.startProducer(writer)
	time.Sleep(6 * time.Second)
	s.readOld(t)
	s.settle()
	writer.stop()
	s.require("require two replicas", c.Run("topic alter "+t.name+" --yes --set min.insync.replicas=2").Err())
	s.check()
	uncleanElection.report()
}

// awaitHistory returns the end of partition 0's history, once that has some records.
func (s *simulation) awaitHistory(t *topic, leader *world.Machine) (end int64) {
	client := t.home.Client(kgo.SeedBrokers(leader.Address(world.KafkaPort)))
	defer client.Close()
	s.require(t.name+" is not tiered", world.Retry(2*time.Minute, func() error {
		last, err := listOffset(world.Within(requestTimeout), client.SeedBrokers()[0], t, 0, lastTieredOffset)
		if end = last + 1; err == nil && end < 3 {
			return fmt.Errorf("its history ends at offset %d", end)
		}
		return err
	}))
	return end
}

// cutOffDuringUpload cuts all links of a leader when it has put its next history pack. It keeps the store.
func (s *simulation) cutOffDuringUpload(t *topic, leader *world.Machine) {
	isCut := make(chan struct{})
	cut := sync.OnceFunc(func() {
		for _, m := range t.home.Machines {
			if m != leader {
				s.Cut(leader, m)
			}
		}
		s.Cut(leader, nil)
		close(isCut)
	})
	s.locked(func() { s.watch.onUpload = map[[16]byte]func(){t.id: cut} })
	select {
	case <-isCut:
		uploadDeposed.report()
	case <-time.After(20 * time.Second):
		cut()
	}
}

// electFollower starts a replica outside the ISR, and elects it. Without the archive, the cluster may reject that.
func (s *simulation) electFollower(t *topic, follower *world.Machine, isStoreDown bool) {
	line := fmt.Sprintf("partition elect %s-0 --unclean --yes --bootstrap %s", t.name,
		follower.Address(world.KafkaPort))
	if isStoreDown {
		s.SetStore(world.StoreFailing)
	}
	follower.Start()
	time.Sleep(15 * time.Second) // the controller fences the leader
	if isStoreDown {
		s.exec(world.Command{Line: line})
		time.Sleep(5 * time.Second) // the new leader reports that it waits for the archive
		s.exec(world.Command{Line: line + " --without-archive"})
		return
	}
	s.require(line, world.Retry(time.Minute, func() error { return s.exec(world.Command{Line: line}).Err() }))
}
