package integration

import (
	"bytes"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	. "chronik.dev/chronik/broker"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// removeFiles, flipBit and removeWALSegments damage a disk.
func removeFiles(names ...string) func(*vfstest.Mem) error {
	return func(disk *vfstest.Mem) (err error) {
		for _, name := range names {
			if err == nil {
				err = vfs.RemoveAll(disk, name)
			}
		}
		return err
	}
}

func flipBit(names ...string) func(*vfstest.Mem) error {
	return func(disk *vfstest.Mem) (err error) {
		for _, name := range names {
			b, readErr := disk.Bytes(name)
			b = bytes.Clone(b)
			b[len(b)/2] ^= 1
			err = errors.Join(err, readErr, disk.SetBytes(name, b))
		}
		return err
	}
}

func removeWALSegments(disk *vfstest.Mem) (err error) {
	for _, name := range disk.Files() {
		if strings.Contains(name, "data/wal/") && strings.HasSuffix(name, ".wal") {
			err = errors.Join(err, disk.Remove(name))
		}
	}
	return err
}

// A node that starts with a lost or damaged part of its data directory repairs it from the other nodes, and records an
// incident.
func TestResync(t *testing.T) { simulate(t, testResync) }

func testResync(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	if r := m.Nodes[1].CreateTopics(t.Context(), []TopicSpec{{Name: "t", Partitions: 1, ReplicationFactor: 3}},
		false)[0]; r.Err != nil {
		t.Fatal(r.Err)
	}
	const log = "data/topics/t-0/00000000000000000000.log"
	records := int64(0)
	for _, c := range []struct {
		name     string
		damage   func(*vfstest.Mem) error
		incident string // in the incident log
	}{
		{"a flipped bit", flipBit(log), "partition t-0 was offline"},
		{"a lost partition", removeFiles(filepath.Dir(log)), "partition t-0 was offline"},
		{"a lost checkpoint", removeFiles("data/wal/checkpoint.0", "data/wal/checkpoint.1"), "the WAL was lost"},
		{"a damaged manifest", flipBit("data/wal/manifest.0", "data/wal/manifest.1"), "the WAL was lost"},
		{"a lost manifest", removeFiles("data/wal/manifest.0", "data/wal/manifest.1"), "the WAL was lost"},
		{"lost segments", removeWALSegments, "the WAL was lost"},
		{"a lost WAL", removeFiles("data/wal"), "the WAL was lost"},
		{"lost votes", removeFiles("data/raft"), "the node joins its cluster again"},
	} {
		for range 5 {
			m.Produce("t")
			records++
		}
		m.AwaitInSync("t")
		if err := m.Nodes[2].Storage().Checkpoint(); err != nil {
			t.Fatal(err)
		}
		member := m.Nodes[2].Identity().MemberID
		disk := m.PowerOff(2)
		countIncidents := func() (times int) {
			_, err := datadir.ReadIncidents(disk, "data", func(i datadir.Incident) {
				if strings.Contains(i.Message, c.incident) {
					times++
				}
			})
			if err != nil {
				return -1
			}
			return times
		}
		before := countIncidents()
		if err := c.damage(disk); err != nil {
			t.Fatalf("%s: damage the disk: %v", c.name, err)
		}
		m.Produce("t")
		records++
		m.StartOn(map[int32]*vfstest.Mem{2: disk})
		m.Await("the incident: "+c.incident, func() bool { return countIncidents() > before })
		m.AwaitInSync("t")
		if now := m.Nodes[2].Identity().MemberID; (now != member) != (c.name == "lost votes") {
			t.Errorf("%s: member %x is now %x", c.name, member, now)
		}
		m.AwaitVoters(3)
	}
	if _, l := m.Leader("t"); l.HighWatermark() != records {
		t.Errorf("%d records of %d are left", l.HighWatermark(), records)
	}
}

// A node replaces its lost WAL also if it has the directory of a replica that its metadata does not assign to it, as
// during a reassignment.
func TestLostWALWithUnassignedReplica(t *testing.T) { simulate(t, testLostWALWithUnassignedReplica) }

func testLostWALWithUnassignedReplica(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	for _, r := range m.Nodes[1].CreateTopics(t.Context(), []TopicSpec{
		{Name: "t", Partitions: 1, ReplicationFactor: 3},
		{Name: "moved", Partitions: -1, ReplicationFactor: -1, Assignment: map[int32][]int32{0: {1, 3}}},
	}, false) {
		if r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	m.Produce("moved")
	m.Produce("t")
	m.AwaitInSync("t")
	if err := m.Nodes[1].Storage().Checkpoint(); err != nil {
		t.Fatal(err)
	}

	const dir = "data/topics/moved-0"
	disk := m.PowerOff(2)
	err := errors.Join(vfs.RemoveAll(disk, "data/wal"), vfs.MkdirAll(disk, dir))
	for _, name := range []string{"partition.metadata", "00000000000000000000.log"} {
		content, readErr := vfs.ReadFile(m.Nodes[1].Env().FS, dir+"/"+name, 1<<20)
		err = errors.Join(err, readErr, vfs.WriteFile(disk, dir+"/"+name, content))
	}
	if err != nil {
		t.Fatal(err)
	}

	m.StartOn(map[int32]*vfstest.Mem{2: disk})
	m.AwaitInSync("t")
	m.Await("the unassigned replica to be dropped", func() bool {
		exists, _ := vfs.Exists(disk, dir)
		return !exists
	})
}
