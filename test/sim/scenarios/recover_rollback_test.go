package scenarios

import (
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/sim/world"
)

// In these tests an only replica goes back in time, and something else happens to it too. No consent to another loss
// may stand for that of the rollback.

// rollBackOnlyReplica leaves the nodes stopped. Node 1 has 2 of the 5 records of its partition of "solo", and a group
// has read all of them.
func (in *incident) rollBackOnlyReplica() {
	for _, topic := range []string{"solo", "other"} {
		in.MustRun("topic create " + topic + " -p 3 -r 1")
		in.produce(topic, 6)
	}
	in.recycleWALs()
	old := in.snapshot()[0]
	in.Start()
	in.AwaitHealthy()
	in.produce("solo", 9)
	in.MustRun("consume solo --group billing --count 15")
	time.Sleep(20 * time.Second) // for an archive
	in.Stop()
	in.node(1).SetDisk(old)
}

// noticeRollback runs the nodes until node 1 has recorded its rollback.
func (in *incident) noticeRollback() {
	in.Start()
	time.Sleep(30 * time.Second)
	in.Stop()
}

// recoverRollback checks that the next plan states an unknown loss, and that no offset is used again after it.
func (in *incident) recoverRollback() {
	in.w.Helper()
	in.restart()
	in.w.Must(checkContains(in.recover(""), "solo", "--accept-loss unknown"))
	for partition := range 3 {
		in.w.Must(checkContains(in.MustRun(fmt.Sprint("produce solo new --partition ", partition)), "offsets 5-5"))
	}
}

func (in *incident) removeOnlyLog() { in.remove(in.node(1), "topics/solo-*") }

func TestRollbackOutlastsOtherEvents(t *testing.T) {
	t.Parallel()
	for name, event := range map[string]func(in *incident){
		"diagnosis": func(in *incident) {
			dir := in.node(1).DataDir()
			in.w.Must(checkContains(in.typeIn("wal verify "+dir).Output(), "blocks 2 partitions", "chronik recover"))
			in.w.Must(checkContains(in.typeIn("doctor "+dir).Output(), "the cluster needs a recovery"))
		},
		"inspection": func(in *incident) {
			in.Start()
			time.Sleep(30 * time.Second)
			in.w.Must(checkContains(in.MustRun("topic describe solo"), "10 records"))
			in.w.Must(checkContains(in.MustRun("group describe billing"), "lag unknown", "no leader that responds"))
			in.Stop()
		},
		"lost log":       (*incident).removeOnlyLog,
		"lost other log": func(in *incident) { in.remove(in.node(1), "topics/other-*") },
		"corrupt batch": func(in *incident) {
			in.flip(in.node(1), "solo-value-")
			in.isOffline = true // a running node does not read a log that waits
		},
		"lost quorum": func(in *incident) {
			in.remove(in.node(2), "raft")
			in.remove(in.node(3), "raft")
		},
		"lost identity": func(in *incident) { in.remove(in.node(1), "identity.*") },
		"corrupt marks": func(in *incident) {
			m := in.node(1)
			in.w.Must(m.Disk().Flip(path.Join(m.DataDir(), datadir.RefillFile), 0, 1))
			in.w.Must(checkContains(in.typeIn("wal verify "+m.DataDir()).Output(), datadir.RefillFile))
			in.noticeRollback()
		},
		"replay": func(in *incident) {
			disk, dir := in.node(1).Disk(), in.node(1).DataDir()
			copied := path.Join(path.Dir(dir), "copy")
			in.w.Must(in.typeIn("wal replay " + dir + " --to-dir " + copied).Err())
			in.w.Must(vfs.RemoveAll(disk, dir))
			in.w.Must(disk.Rename(copied, dir))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runBothWays(t, 3, func(in *incident) {
				in.rollBackOnlyReplica()
				in.noticeRollback()
				event(in)
				in.recoverRollback()
			})
		})
	}
}

func TestRollbackToDamagedCopy(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string][]string{"plain": nil, "archive": {archiveSetting}} {
		for _, isRepairedFirst := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ",repaired=", isRepairedFirst), func(t *testing.T) {
				runBothWays(t, 3, func(in *incident) {
					in.rollBackOnlyReplica()
					in.removeOnlyLog()
					if isRepairedFirst {
						_, apply := in.plan("chronik recover " + in.node(1).DataDir())
						in.w.Must(in.typeIn(apply).Err())
						in.noticeRollback()
					}
					in.recoverRollback()
					if settings != nil {
						in.checkRecords()
					}
				}, settings...)
			})
		}
	}
}

// A copy of raft/ that is older than the other files costs no records, unless those files have gone back too.
func TestRollbackOfRaftAlone(t *testing.T) {
	t.Parallel()
	for _, isWALRestored := range []bool{false, true} {
		t.Run(fmt.Sprint("wal=", isWALRestored), func(t *testing.T) {
			clitest.Run(t, 1, func(w *world.World) {
				in := newIncident(w, 3, waitSetting)
				old := in.snapshot()[0]
				if isWALRestored {
					in.rollBackOnlyReplica()
				} else {
					in.MustRun("topic create solo -p 3 -r 1")
					in.produce("solo", 6)
					in.Stop()
				}
				in.restoreRaft(in.node(1), old)
				if isWALRestored {
					in.recoverRollback()
					return
				}
				in.Start()
				in.AwaitHealthy()
				in.checkRecords()
			})
		})
	}
}

func (in *incident) restoreRaft(m *world.Machine, old *vfstest.Mem) {
	in.remove(m, datadir.RaftDir)
	for _, name := range old.Files() {
		if strings.HasPrefix(name, path.Join(m.DataDir(), datadir.RaftDir)+"/") {
			content, err := old.Bytes(name)
			in.w.Must(err)
			in.w.Must(vfs.MkdirAll(m.Disk(), path.Dir(name)))
			in.w.Must(vfs.WriteFile(m.Disk(), name, content))
		}
	}
}
