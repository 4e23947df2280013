package aftercrash

import (
	"bytes"
	endian "encoding/binary"
	"encoding/json"
	"hash/crc32"
	"os"
	"path"
	"regexp"
	"strings"
	"syscall"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
	"chronik.dev/chronik/walinspect/claim"
	"chronik.dev/chronik/walinspect/diagcode"
)

const (
	ordersDir = "topics/orders-0"
	ordersLog = ordersDir + "/00000000000000000000.log"
	firstRaft = "raft/00000000000000000001.wal"
	firstWAL  = "wal/00000000000000000001.wal"
)

var withArchive = []string{"chronik.archive.url=" + world.ArchiveDir}

// causeTrials leave node 1 stopped, and the other nodes running.
var causeTrials = []trial{
	{name: "half-repair", nodes: both, produce: (*site).interruptRepair},
	{name: "denied", nodes: both, outcome: exits, produce: stopped(failOpens("/wal/", syscall.EACCES))},
	{name: "newer-version", nodes: both, produce: stopped((*site).raiseFormatVersion)},
	{
		name: "io-error", variant: "all", nodes: both, outcome: exits,
		produce: stopped(failOpens(`\.(0|1|wal|log)$`, syscall.EIO)),
		absent: []diagcode.Code{
			diagcode.IdentityLost, diagcode.CheckpointLost, diagcode.ManifestLost, diagcode.RaftDamaged,
		},
	},
	{
		name: "io-error", variant: "checkpoint", nodes: both, outcome: exits,
		produce: stopped(failOpens(`checkpoint\.[01]$`, syscall.EIO)), absent: []diagcode.Code{diagcode.CheckpointLost},
	},
	{
		name: "io-error", variant: "log", nodes: single, outcome: unavailable,
		produce: stopped(failOpens(ordersLog, syscall.EIO)),
	},
	{name: "excluded", nodes: member, produce: (*site).exclude},
	{name: "diverged", nodes: member, produce: (*site).diverge},
	{name: "other-node", nodes: both, produce: stopped(takeFromOther(7, "."))},
	{name: "other-directory", variant: "wal", nodes: both, outcome: exits, produce: stopped(takeFromOther(1, "wal"))},
	{name: "other-directory", variant: "raft", nodes: both, outcome: exits, produce: stopped(takeFromOther(1, "raft"))},
	{name: "identity-lost", nodes: both, produce: stopped(remove("identity.[01]"))},
	{name: "journal-gone", nodes: both, produce: killed(remove("wal"))},
	{name: "checkpoint-lost", nodes: both, produce: killed(flipCopies("wal/checkpoint"))},
	{name: "journal-older", nodes: both, produce: (*site).restoreOlderWAL},
	{name: "journal-unusable", nodes: both, produce: killed(failOpens("/wal$", syscall.ENOTDIR))},
	{name: "manifest-lost", nodes: both, produce: killed(flipCopies("wal/manifest"))},
	{name: "raft-gone", nodes: both, produce: killed(remove("raft"))},
	{
		name: "raft-damaged", variant: "hardstate", nodes: both, outcome: exits,
		produce: killed(flipCopies("raft/hardstate")),
	},
	{
		name: "raft-damaged", variant: "log", nodes: both, outcome: exits,
		absent:  []diagcode.Code{diagcode.RaftRecoverable},
		produce: killed(flip(firstRaft, 5000), truncate(firstRaft, 3*wal.BlockSize)),
	},
	{name: "renamed", nodes: both, outcome: unavailable, produce: stopped(rename(ordersDir, ordersDir+".old"))},
	{name: "segment-lost", nodes: both, outcome: exits, produce: killed((*site).removeNewestSegment)},
	{name: "log-short", nodes: both, produce: stopped(truncate(ordersLog, 500))},
	{name: "partition-stopped", nodes: both, produce: killed(flipInWAL("value-07"), truncate(ordersLog, 0))},
	{name: "behind-archive", nodes: single, settings: withArchive, outcome: unavailable, produce: (*site).restoreDisk},
	{name: "journal-mended", nodes: both, produce: stopped(flipInWAL("value-19"))},
	{name: "journal-damaged", nodes: both, outcome: readsFail, produce: killed(takeFromOther(1, firstWAL))},
	{name: "log-damaged", nodes: both, produce: stopped(flipValue(ordersLog, "value-07"))},
	{name: "log-end-unknown", nodes: both, produce: stopped(flipCopies("wal/checkpoint"), (*site).appendPartialBatch)},
	{name: "undecided", nodes: single, outcome: readsFail, produce: killed((*site).corruptLastGroup)},
	{name: "epoch-damaged", nodes: both, produce: stopped(flip(ordersLog, 15))},
	{name: "derived-damaged", nodes: both, produce: stopped(flip(ordersDir+"/00000000000000000000.timeindex", 3))},
	{name: "raft-recoverable", nodes: both, produce: killed(flip(firstRaft, 5000))},
	{
		name: "rolled-back", nodes: member,
		produce: killed(create("rolled-back.json", `{"reason":"restored","raft":true}`)),
	},
	{name: "disk-full", nodes: both, produce: killed(remove("wal/reserve"), leaveFree(0))},
	{name: "disk-low", variant: "no-space", nodes: both, outcome: writesFail, produce: stopped(leaveFree(2 << 20))},
	{
		name: "disk-low", variant: "some-space", nodes: single, outcome: claim.Harmless,
		produce: stopped(leaveFree(200 << 20)),
	},
	{
		name: "possible-loss", nodes: single, outcome: readsFail,
		produce: inOrder(killed((*site).continueWithoutLastRecord), stopped()),
	},
	{name: "stopped-itself", nodes: both, outcome: claim.Harmless, produce: stopped((*site).failListener)},
	{name: "torn-tail", nodes: both, produce: (*site).tearLastGroup},
	{name: "founding", nodes: member, produce: (*site).interruptFirstStartup},
	{name: "sums", nodes: both, produce: stopped(remove(ordersDir + "/chronik.sums"))},
	{name: "copy", nodes: both, produce: killed(flip("identity.0", 60))},
	{name: "hint-damaged", nodes: both, produce: stopped(flip("applied-index", 20))},
	{name: "unknown-file", nodes: both, produce: killed(create("topics/stranger", "x"))},
	{name: "notice", nodes: both, produce: stopped(create("incidents.jsonl", "x\n"))},

	{name: "settings", nodes: single, produce: stopped(set("num.partitions=none"))},
	{
		name: "certificate", nodes: single,
		produce: stopped(set("chronik.peer.tls.cert=/absent", "chronik.peer.tls.key=/absent",
			"chronik.peer.tls.ca=/absent")),
	},
	{name: "token", nodes: single, produce: stopped(set("chronik.admin.token.file=/absent"))},
	{
		name: "archive-settings", nodes: single,
		produce: stopped(set(withArchive[0], "chronik.archive.key.file="+os.DevNull)),
	},
	{name: "audit-log", nodes: single, produce: stopped(set("chronik.audit.file=/absent/audit.log"))},
	{
		name: "initial-users", nodes: single,
		produce: stopped((*site).interruptFirstStartup, set("chronik.founding.users=/absent")),
	},
	{name: "address", nodes: single, produce: stopped((*site).occupyAddress)},
	{name: "mixed-volume", nodes: single, produce: takenOver((*site).mixVolume)},
	{name: "changed-volume", nodes: single, produce: takenOver(remove("jobs-0"))},
	{name: "takeover-data-lost", nodes: single, produce: takenOver(remove("chronik.data/*"))},
}

// step is a part of a trial.
type step = func(*site)

func inOrder(steps ...step) step {
	return func(s *site) {
		for _, do := range steps {
			do(s)
		}
	}
}

func stopped(steps ...step) step {
	return inOrder(func(s *site) { s.w.Must(s.first.Stop().Err()) }, inOrder(steps...))
}

func killed(steps ...step) step {
	return inOrder(func(s *site) { s.first.Process().Kill() }, inOrder(steps...))
}

func (s *site) restart() {
	s.Start()
	s.AwaitHealthy()
}

// path returns the path of a file in the data directory of node 1.
func (s *site) path(name string) string { return path.Join(s.first.DataDir(), name) }

func (s *site) edit(name string, change func(content []byte) []byte) {
	content, err := s.first.Disk().Bytes(s.path(name))
	s.w.Must(err)
	s.w.Must(s.first.Disk().SetBytes(s.path(name), change(content)))
}

func remove(pattern string) step {
	return func(s *site) {
		if s.first.RemoveFiles(s.first.DataDir(), pattern) == 0 {
			s.w.Fatalf("no file matches %s", pattern)
		}
	}
}

func create(name, content string) step {
	return func(s *site) { s.w.Must(vfs.WriteFile(s.first.Disk(), s.path(name), []byte(content))) }
}

func rename(from, to string) step {
	return func(s *site) { s.w.Must(s.first.Disk().Rename(s.path(from), s.path(to))) }
}

func truncate(name string, size int) step {
	return func(s *site) { s.edit(name, func(content []byte) []byte { return content[:min(size, len(content))] }) }
}

func flip(name string, at int64) step {
	return func(s *site) { s.w.Must(s.first.Disk().Flip(s.path(name), at, 1)) }
}

func flipCopies(base string) step { return inOrder(flip(base+".0", 60), flip(base+".1", 60)) }

func flipValue(name, value string) step {
	return func(s *site) {
		s.edit(name, func(content []byte) []byte {
			content[bytes.LastIndex(content, []byte(value))] ^= 1
			return content
		})
	}
}

// findInWAL returns the WAL segment that has a value, and the position of the value.
func (s *site) findInWAL(value string) (name string, at int) {
	for _, file := range s.first.Disk().Files() {
		content, err := s.first.Disk().Bytes(file)
		s.w.Must(err)
		if at := bytes.Index(content, []byte(value)); at >= 0 && strings.HasPrefix(file, s.path("wal/0")) {
			return "wal/" + path.Base(file), at
		}
	}
	s.w.Fatalf("the WAL lacks %s", value)
	return "", 0
}

func flipInWAL(value string) step {
	return func(s *site) {
		name, at := s.findInWAL(value)
		flip(name, int64(at))(s)
	}
}

func failOpens(pattern string, cause error) step {
	names := regexp.MustCompile(pattern)
	return func(s *site) {
		s.first.FailOpens(func(name string) error {
			if names.MatchString(name) {
				return cause
			}
			return nil
		})
	}
}

func leaveFree(bytes int64) step {
	return func(s *site) {
		s.writeSettings() // there may be no space for them later
		s.first.LeaveFree(bytes)
	}
}

func set(settings ...string) step {
	return func(s *site) { s.first.Settings = append(s.first.Settings, settings...) }
}

// copyFiles copies a file, or the files of a directory, between two simulated disks.
func (s *site) copyFiles(from vfs.FS, source string, to vfs.FS, target string) {
	if content, err := vfs.ReadFile(from, source, 1<<27); err == nil {
		s.w.Must(vfs.WriteFile(to, target, content))
		return
	}
	entries, err := from.ReadDir(source)
	s.w.Must(err)
	s.w.Must(vfs.MkdirAll(to, target))
	for _, e := range entries {
		if e.Name() != "reserve" { // it is large, and a node creates it again
			s.copyFiles(from, path.Join(source, e.Name()), to, path.Join(target, e.Name()))
		}
	}
}

// takeFromOther replaces a file or a directory with that of a node of another cluster.
func takeFromOther(nodeID int, name string) step {
	return func(s *site) {
		other := s.w.NewCluster(1, clitest.Settings...)
		m := other.Machines[0]
		m.NodeID = nodeID
		other.Start()
		other.AwaitHealthy()
		other.Stop()
		s.w.Must(vfs.RemoveAll(s.first.Disk(), s.path(name)))
		s.copyFiles(m.Disk(), path.Join(m.DataDir(), name), s.first.Disk(), s.path(name))
	}
}

// interruptRepair applies a repair, and sets its state back to what a crash in the middle leaves.
func (s *site) interruptRepair() {
	stopped(remove(ordersDir + "/chronik.sums"))(s)
	s.w.Must(s.exec("log reindex --apply " + s.first.DataDir()).Err())
	repairs, err := datadir.Repairs(s.first.Disk(), s.first.DataDir())
	s.w.Must(err)
	base := s.path(path.Join(datadir.RepairsDir, repairs[0].ID, datadir.RepairStatusBase))
	file, err := statefile.Load(s.first.Disk(), base, datadir.RepairStatusKind, datadir.RepairStatusVersion, [16]byte{})
	s.w.Must(err)
	repairs[0].State = datadir.RepairApplying
	body, err := json.Marshal(repairs[0])
	s.w.Must(err)
	s.w.Must(file.Store(body))
}

// raiseFormatVersion gives the identity a future version. docs/internals/format/statefile.md has the layout.
func (s *site) raiseFormatVersion() {
	for _, name := range statefile.Names(datadir.IdentityBase) {
		s.edit(name, func(content []byte) []byte {
			endian.LittleEndian.PutUint16(content[6:], 99)
			endian.LittleEndian.PutUint32(content[44:], crc32.Checksum(content[:44], crc32.MakeTable(crc32.Castagnoli)))
			return content
		})
	}
}

// exclude recovers the cluster from node 3 alone, and lets node 1 learn of that.
func (s *site) exclude() {
	s.w.Kill(s.Machines...)
	plan := s.exec("recover --lost 1,2 " + s.Machines[2].DataDir())
	s.w.Must(plan.Err())
	s.w.Must(s.exec(applyCommand.FindStringSubmatch(plan.Stdout)[1]).Err())
	s.Machines[2].Start()
	time.Sleep(10 * time.Second)
	s.first.Start()
	s.first.Process().Wait()
}

// diverge lets nodes 2 and 3 continue without a topic that node 1 has committed, and lets node 1 learn of that.
func (s *site) diverge() {
	s.w.Kill(s.Machines[2])
	time.Sleep(10 * time.Second)
	older := s.Machines[1].Disk().Kill()
	s.send(5)
	s.MustRun("topic create later -r 2")
	s.w.Kill(s.first, s.Machines[1])
	s.Machines[1].SetDisk(older)
	s.Machines[1].Start()
	s.Machines[2].Start()
	time.Sleep(30 * time.Second)
	s.first.Start()
	s.first.Process().Wait()
}

func (s *site) restoreOlderWAL() {
	s.first.Stop()
	older := s.first.Disk().Kill()
	s.restart()
	s.send(5)
	stopped(remove("wal"))(s)
	s.copyFiles(older, s.path("wal"), s.first.Disk(), s.path("wal"))
}

// restoreDisk gives node 1 a disk that is older than its archive.
func (s *site) restoreDisk() {
	s.MustRun("archive status --wait 1m")
	s.first.Stop()
	older := s.first.Disk().Kill()
	s.restart()
	s.send(5)
	s.MustRun("archive status --wait 1m")
	s.first.Stop()
	s.first.SetDisk(older)
}

func (s *site) removeNewestSegment() {
	options := inspector.Options{FS: s.first.Disk(), Dir: s.path("wal"), Kind: wal.KindWAL}
	inventory, err := inspector.Inspect(options, nil)
	s.w.Must(err)
	s.w.Must(s.first.Disk().Remove(inventory.Segments[len(inventory.Segments)-1].File))
}

func (s *site) appendPartialBatch() {
	s.edit(ordersLog, func(content []byte) []byte { return append(content, content[:30]...) })
}

// zeroFromGroup zeroes the WAL from some bytes after the beginning of the write group that has a value.
func (s *site) zeroFromGroup(value string, keep int) {
	name, at := s.findInWAL(value)
	s.edit(name, func(content []byte) []byte {
		clear(content[at-at%wal.BlockSize+keep:])
		return content
	})
}

// corruptLastGroup damages the last record, and removes the markers that show it to be durable.
func (s *site) corruptLastGroup() {
	s.zeroFromGroup("value-19", wal.BlockSize)
	flipInWAL("value-19")(s)
}

// continueWithoutLastRecord starts node 1 after an undecided end, which has lost an acknowledged record.
func (s *site) continueWithoutLastRecord() {
	s.corruptLastGroup()
	s.first.Start()
	time.Sleep(10 * time.Second)
}

// tearLastGroup leaves only the first sector of a further write, whose record does not count as acknowledged.
func (s *site) tearLastGroup() {
	s.w.Must(s.write(s.newProducer(), "torn"+strings.Repeat(".", 1000)))
	s.first.Process().Kill()
	s.zeroFromGroup("torn", wal.SectorSize)
}

// occupyAddress lets another program listen on the address of node 1.
func (s *site) occupyAddress() {
	for _, h := range []host.Host{s.w.Host(), s.first.PowerOn().Host()} { // doctor runs on the machine of the clients
		_, err := h.Listen("tcp", s.first.Address(world.KafkaPort))
		s.w.Must(err)
	}
	s.first.PowerOn().Kill() // the machine now counts as having no running node
}

// failListener lets node 1 fail once, with a listener on the address of its admin endpoint.
func (s *site) failListener() {
	s.first.Start("--listen", s.first.Address(world.AdminPort))
	s.first.Process().Wait()
}

// interruptFirstStartup starts node 1 on an empty disk, and kills it when it has written its identity.
func (s *site) interruptFirstStartup() {
	s.first.Process().Kill()
	for writes := 1; ; writes++ {
		s.first.Wipe()
		s.first.KillAfterWrites(writes)
		s.first.Start()
		s.first.Process().Wait()
		if _, err := s.first.Disk().Stat(s.path("identity.1")); err == nil {
			return
		}
	}
}

func (s *site) unzipKafka() {
	s.w.Unzip("../testdata/kafka-share.zip", "kafka", s.first.Disk(), s.first.DataDir())
}

// takenOver replaces the directory of node 1 with a volume of Apache Kafka that the node has taken over.
func takenOver(then step) step {
	return stopped(func(s *site) {
		s.first.Wipe()
		s.unzipKafka()
		set("chronik.kafka.takeover=true", "log.retention.ms=-1")(s)
		s.restart()
		s.MustRun("produce jobs newer")
	}, stopped(then))
}

// mixVolume puts the files of the node beside those of a broker that was never taken over.
func (s *site) mixVolume() {
	own := s.first.Disk()
	s.first.Wipe()
	s.unzipKafka()
	s.copyFiles(own, s.path("chronik.data"), s.first.Disk(), s.first.DataDir())
}
