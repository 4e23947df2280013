package sim

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
)

// filterStore gives the file server the speed, the locks and the storage classes of a bucket.
func (s *simulation) filterStore(op, name string, bytes int) (err error) {
	switch op {
	case "transfer":
		time.Sleep(storetest.TransferTime(bytes))
	case "open", "readdir":
		time.Sleep(storetest.Latency)
	}
	s.locked(func() {
		switch w := s.watch; {
		case op == "open" && name == w.withheld:
			err = store.ErrOffline
		case op == "remove" && w.isLocked && !strings.Contains(name, "/.tmp/"):
			w.hasRefused = true
			err = fs.ErrPermission
		}
	})
	return err
}

// lockStore makes the store refuse deletions. A check of the archive must still finish.
func (s *simulation) lockStore(arguments) {
	s.settle()
	s.locked(func() { s.watch.isLocked, s.watch.hasRefused = true, false })
	defer s.locked(func() { s.watch.isLocked = false })
	var hasRefused bool
	for began := time.Now(); !hasRefused; time.Sleep(time.Second) {
		if time.Since(began) > 2*archiveWindow {
			skip("no object is due for deletion")
			return
		}
		s.locked(func() { hasRefused = s.watch.hasRefused })
	}
	s.require("a locked store is not checked", s.lastSite().Run("archive check --wait 1m").Err())
	storeLocked.report()
}

// withholdPack takes a history pack offline, and then hides the manifests. No command may state a loss.
func (s *simulation) withholdPack(t *topic, _ arguments) {
	s.check()
	pack, _ := s.drawPack(t)
	if pack == nil {
		skip("no pack has a record that must stay")
		return
	}
	c, disk := t.home, s.ArchiveDisk()
	s.locked(func() { s.watch.withheld = path.Join(c.archiveDir, pack.Name) })
	s.checkStatedLoss(t, c.Run("archive check --wait 1m").Output())

	const hidden = "/hidden-manifests"
	manifests := path.Join(c.archiveDir, "manifests")
	s.endNodes(c.stopAll, c.Machines...)
	s.Must(disk.Rename(manifests, hidden))
	c.allowOperator("the loss of the manifests")
	c.Start()
	// An empty store may be an unmounted one, which is no reason to wait. Any manifest shows that it is theirs.
	s.awaitReady(c)
	isOther := func(name string) bool { return !strings.HasPrefix(name, hidden+"/") }
	oldest := slices.Min(slices.DeleteFunc(disk.Files(), isOther))
	shown := manifests + strings.TrimPrefix(oldest, hidden)
	content, err := disk.Bytes(oldest)
	s.Must(err)
	s.Must(vfs.MkdirAll(disk, path.Dir(shown)))
	s.Must(vfs.WriteFile(disk, shown, content))
	s.awaitStatus(c, "chronik archive take-over")
	s.readOld(t)
	s.checkStatedLoss(t, c.Run("archive take-over").Output())
	s.locked(func() { s.watch.withheld = "" })
	s.checkStatedLoss(t, c.Run("archive take-over").Output())

	s.Must(vfs.RemoveAll(disk, manifests))
	s.Must(disk.Rename(hidden, manifests))
	s.awaitCleanCheck(c)
	s.check()
	packWithheld.report()
}

func (s *simulation) awaitCleanCheck(c *site) {
	s.settle()
	s.require("the archive stays damaged", world.Retry(2*time.Minute, func() error {
		return c.Run("archive check --wait 1m").Err()
	}))
}

var lostHistoryLine = regexp.MustCompile(`offsets (\d+) to (\d+) of (\S+)-(\d+): missing or corrupt`)

// checkStatedLoss rejects an output that calls required records lost while a history object or the backup has them.
// It reads the history objects without any manifest.
func (s *simulation) checkStatedLoss(t *topic, output string) {
	for _, match := range lostHistoryLine.FindAllStringSubmatch(output, -1) {
		if match[3] != t.name {
			s.failf("a loss is stated for a topic without damage: %s", output)
		}
		stated := arguments(match)
		id := ident.TopicPartition{TopicID: t.id, Partition: int32(stated.number(4))}
		lost, intact := archive.Range{First: int64(stated.number(1)), End: int64(stated.number(2)) + 1}, remains{}
		for _, file := range s.ArchiveDisk().Files() {
			name := strings.TrimPrefix(file, t.home.archiveDir+"/")
			owner, _, isPack := archive.ParseHistoryName(name)
			if !isPack || owner != id || slices.Contains(s.damagedPacks, name) {
				continue
			}
			if data, err := s.ArchiveDisk().Bytes(file); err == nil { // the cluster may have deleted it
				table := 4 + int(binary.BigEndian.Uint32(data[len(data)-4:]))
				intact.addBatches(t.id, id.Partition, data[:len(data)-table], file)
			}
		}
		if a := s.openArchive(); a != nil {
			s.readRange(intact, a.NewRangeReader(id, 0), lost)
		}
		s.locked(func() {
			for _, r := range t.listRequired(id.Partition) {
				_, exists := intact.of(t.id, id.Partition).find(r)
				if exists && lost.First <= r.offset && r.offset < lost.End {
					s.violatef("an intact object has %v, but a command states: %s", r, match[0])
				}
			}
		})
	}
}

// awaitReturn waits until the history has a discarded record of partition 0 again.
func (s *simulation) awaitReturn(t *topic, r *record) {
	s.require("check the archive", t.home.Run("archive check").Err())
	s.require("the object is back", world.Retry(time.Minute, func() error {
		a, listed := s.openArchive(), remains{}
		reader := archive.NewHistoryReader(a.Store, a.History(ident.TopicPartition{TopicID: t.id}))
		s.readRange(listed, reader, archive.Range{First: r.offset, End: r.offset + 1})
		if _, exists := listed.of(t.id, 0).find(r); !exists {
			return fmt.Errorf("%v has not returned", r)
		}
		return nil
	}))
	packReturned.report()
}

// moveRolling follows the guide to another store, while the clients work. The old store is either replicated
// continuously, or copied only before the first restart and after the last.
func (s *simulation) moveRolling(a arguments) {
	s.settle()
	c := s.lastSite()
	from, to, copied := c.archiveDir, s.newArchiveDir(), map[string]bool{}
	s.copyStore(from, to, copied)
	for _, m := range c.Machines {
		s.stopNode(m)
		c.setArchive(to)
		m.Start()
		for step := range 100 {
			if step == 30 {
				s.Start(world.Command{Line: "partition elect --bootstrap " + c.Bootstrap()})
			}
			time.Sleep(200 * time.Millisecond)
			if a[0] == "replicated" {
				s.copyStore(from, to, copied)
			}
		}
		// The store that gets the manifests must have all records that have left the disks.
		newest := s.openArchive().Highest
		c.archiveDir = from
		if s.openArchive().Highest < newest {
			c.archiveDir = to
		}
		s.checkHistory()
	}
	s.copyStore(from, to, copied)
	c.setArchive(to)
	s.Must(s.ArchiveDisk().Rename(from, "/retired-"+path.Base(to)))
	s.awaitCleanCheck(c)
	movedRolling.report()
}

// copyStore copies the objects that it has not copied before, the manifests last.
func (s *simulation) copyStore(from, to string, copied map[string]bool) {
	disk := s.ArchiveDisk()
	files := disk.Files()
	for _, dir := range []string{"/history/", "/packs/", "/metadata/", "/manifests/"} {
		for _, file := range files {
			if copied[file] || !strings.HasPrefix(file, from+dir) {
				continue
			}
			copied[file] = true
			if data, err := disk.Bytes(file); err == nil { // the cluster may have deleted it
				target := to + strings.TrimPrefix(file, from)
				s.Must(errors.Join(vfs.WriteFile(disk, "/copy", data), vfs.MkdirAll(disk, path.Dir(target)),
					disk.Rename("/copy", target)))
			}
		}
	}
}
