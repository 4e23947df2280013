package sim

import (
	"bytes"
	"path"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/test/sim/world"
)

// A fault lasts until the next step "heal" or "check".
var faultActions = []action{
	{"heal", 30, func(s *simulation, _ arguments) { s.endFaults() }},
	{"unattended", 0, (*simulation).healUnattended},
	{"power NODES", 8, func(s *simulation, a arguments) { s.crash(s.CutPower, a[0]) }},
	{"kill NODES", 4, func(s *simulation, a arguments) { s.crash(s.Kill, a[0]) }},
	{"stop NODE", 3, onMachine(func(s *simulation, m *world.Machine, _ arguments) { s.stopNode(m) })},
	{"start NODE", 4, onMachine((*simulation).startNode)},
	{"cut NODE NODES", 5, onMachine((*simulation).cutLinks)},
	{"cut-clients NODE", 2, onMachine(func(s *simulation, m *world.Machine, _ arguments) { s.Cut(m, nil) })},
	{"disk NODE full|failing|low", 3, onMachine((*simulation).breakDisk)},
	{"wipe NODE", 3, onMachine((*simulation).wipeDisk)},
	{"corrupt NODE topics|topics|wal|raft", 4, onMachine((*simulation).corruptFile)},
	{"store failing|hanging", 3, (*simulation).breakStore},
	{"clock NODE 240h|-240h|1h", 2, onMachine((*simulation).setClock)},
}

func (s *simulation) startNode(m *world.Machine, _ arguments) {
	s.checkExits()
	m.Start()
}

func (s *simulation) endNodes(end func(...*world.Machine), machines ...*world.Machine) {
	s.checkExits()
	for _, m := range machines {
		s.siteOf(m).mayExit[m.Process()] = true
	}
	if len(machines) > 0 {
		end(machines...)
	}
}

// crash ends nodes, and checks that `wal verify` does not take the traces of the crash for corruption.
func (s *simulation) crash(end func(...*world.Machine), nodes string) {
	machines := s.selectMachines(nodes)
	s.endNodes(end, machines...)
	for _, m := range machines {
		// A new node may have crashed before it has written anything.
		if s.isCorrupted[m] || len(m.Disk().Files()) == 0 {
			continue
		}
		r := s.exec(world.Command{Line: "wal verify " + m.DataDir()})
		if !slices.Contains([]int{0, exitTorn}, r.Code) {
			s.failf("wal verify after a crash alone: %v", r.Err())
		}
	}
}

// healUnattended ends the faults, and requires that the cluster becomes healthy without any command.
func (s *simulation) healUnattended(arguments) {
	s.endFaults()
	for _, c := range s.sites {
		s.require("the cluster needs an operator", world.Retry(unattendedTime, func() error {
			c.restartAfterDiskFaults()
			return c.Run("cluster status").Err()
		}))
	}
}

// stopNode lets a node run at full speed, because it could not shut down while it hangs.
func (s *simulation) stopNode(m *world.Machine) {
	m.RestoreDisk()
	m.Resume()
	s.endNodes(func(...*world.Machine) { m.Stop() }, m)
}

// checkExits fails if a node has exited without a reason.
func (s *simulation) checkExits() {
	for _, m := range s.machines() {
		if !m.IsRunning() && !s.siteOf(m).mayExit[m.Process()] && !s.hasFaultyDisk[m] {
			s.failf("node %d has exited by itself: %s", m.Number, lastLines(m.Log()))
		}
	}
}

func lastLines(text string) string {
	lines := strings.SplitAfter(text, "\n")
	return strings.Join(lines[max(0, len(lines)-4):], "")
}

func (s *simulation) cutLinks(m *world.Machine, a arguments) {
	for _, other := range s.selectMachines(a[0]) {
		if other != m {
			s.Cut(m, other)
		}
	}
}

func (s *simulation) breakDisk(m *world.Machine, a arguments) {
	switch a[0] {
	case "failing":
		s.hasFaultyDisk[m] = true
		m.RejectWrites(true)
		return
	case "full":
		s.hasFaultyDisk[m] = true
		m.FillDisk()
	default:
		m.LeaveFree(lowSpace)
	}
	s.siteOf(m).wasFull = true
	s.forgetTrash()
}

// forgetTrash allows the cluster to have purged its trash.
func (s *simulation) forgetTrash() {
	for _, t := range s.topics {
		t.isInTrash = false
	}
}

func (s *simulation) breakStore(a arguments) {
	s.SetStore(map[string]world.StoreState{"failing": world.StoreFailing, "hanging": world.StoreHanging}[a[0]])
}

// setClock sets one clock wrong. The nodes trust a majority, so a single node and a second clock are left alone.
func (s *simulation) setClock(m *world.Machine, a arguments) {
	c := s.siteOf(m)
	if len(c.Machines) > 1 && !c.hasWrongClock {
		c.hasWrongClock = true
		m.SetClock(a.duration(0))
	}
}

// mayDamage reports whether a machine may lose data, which only one of a cluster may do between two checks.
func (c *site) mayDamage(m *world.Machine) bool {
	if c.damaged == nil {
		c.damaged = m
	}
	return c.damaged == m
}

func (s *simulation) wipeDisk(m *world.Machine, _ arguments) {
	if c := s.siteOf(m); len(c.Machines) > 1 && c.mayDamage(m) {
		s.endNodes(s.CutPower, m)
		m.Wipe()
		c.allowOperator("the loss of a disk")
		c.past[pastReplacement] = true
	} else {
		skip("no intact copy would be certain to remain")
	}
}

// corruptFile stops a node, and flips a bit in a file below one of its directories. On a single node, it only hits the
// records of topics that exist; test/aftercrash has the other files.
func (s *simulation) corruptFile(m *world.Machine, a arguments) {
	c := s.siteOf(m)
	isAlone := len(c.Machines) == 1
	if (isAlone && a[0] != "topics") || !c.mayDamage(m) {
		skip("no intact copy would be certain to remain")
		return
	}
	s.stopNode(m)
	var names []string
	for _, name := range m.Disk().Files() {
		name = path.Join("/", name)
		if !strings.HasPrefix(name, path.Join(ownDir(m), a[0])+"/") {
			continue
		}
		topicName, _, _ := strings.Cut(path.Base(path.Dir(name)), "-")
		t := s.topics[topicName]
		isReadable := t != nil && t.exists.is(true) && !(isAlone && t.isCompacted)
		if info, _ := m.Disk().Stat(name); info.Size() > 0 &&
			(a[0] != "topics" || (isReadable && strings.HasSuffix(name, ".log"))) {
			names = append(names, name)
		}
	}
	lot := s.Rand.Int()
	if len(names) == 0 {
		return
	}
	name := names[lot%len(names)]
	content, err := m.Disk().Bytes(name)
	s.Must(err)
	position := lot / len(names) % max(1, len(bytes.TrimRight(content, "\x00")))
	s.Tracef("flip a bit at byte %d of %s", position, name)
	s.isCorrupted[m] = !isAlone || c.hasArchive || c.past[pastTakeover] // only the running node copies records
	var damage offsetRange
	if isAlone {
		damage = s.findDamage(m, name, position)
		s.acceptLateLosses()
		s.readNewLosses(m) // those of earlier disasters
	}
	s.Must(m.Disk().Flip(name, int64(position), 4))
	c.allowOperator("corruption")
	if isAlone {
		s.endDiskFaults(m)
		s.SetStore(world.StoreUp)
		archived := remains{}
		if c.hasArchive {
			s.readArchive(archived)
		}
		topicID, _ := logdir.ReadTopicID(m.Disk(), path.Dir(name)) // a full disk may have left it unwritten
		s.followDoctor(m)
		s.acceptLossOfRepair(m, damage, archived.of(topicID, damage.Partition))
		s.flipped = append(s.flipped, flip{damage, m, archived.of(topicID, damage.Partition)})
	}
}

// findDamage returns the offsets that depend on a byte of an intact segment. They are those of its batch, and for a
// marker also those since the beginning of its transaction.
func (s *simulation) findDamage(m *world.Machine, segment string, position int) offsetRange {
	const transactionalFlag, controlFlag = 0x10, 0x20
	dir := path.Dir(segment)
	topicName, number, _ := strings.Cut(path.Base(dir), "-")
	damage := offsetRange{Topic: topicName, Partition: int32(arguments{number}.number(0))}
	entries, err := m.Disk().ReadDir(dir)
	s.Must(err)
	openSince := map[int64]int64{} // by producer ID
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		if path.Ext(name) != ".log" {
			continue
		}
		content, err := m.Disk().Bytes(name)
		s.Must(err)
		var b kmsg.RecordBatch
		for end := 0; b.ReadFrom(content[end:]) == nil; {
			end += 12 + int(b.Length)
			damage.First = b.FirstOffset
			damage.Last = b.FirstOffset + int64(b.LastOffsetDelta)
			switch first, isOpen := openSince[b.ProducerID]; {
			case isOpen && b.Attributes&controlFlag != 0:
				damage.First = first
				delete(openSince, b.ProducerID)
			case !isOpen && b.Attributes&(transactionalFlag|controlFlag) == transactionalFlag:
				openSince[b.ProducerID] = b.FirstOffset
			}
			if name == segment && position < end {
				return damage
			}
		}
	}
	return offsetRange{} // the byte is in a torn end, whose records the WAL has
}

func (s *simulation) endDiskFaults(m *world.Machine) {
	if s.hasFaultyDisk[m] {
		s.siteOf(m).mayExit[m.Process()] = true // it may still be shutting down
		s.siteOf(m).hadFaultyDisk[m.Process()] = true
		delete(s.hasFaultyDisk, m)
	}
	m.RestoreDisk()
	m.Resume()
	m.RejectWrites(false)
	m.Disk().SetLimit(diskSize)
}

// restartAfterDiskFaults starts the nodes that were still shutting down when their disks were repaired.
func (c *site) restartAfterDiskFaults() {
	for _, m := range c.Machines {
		if c.hadFaultyDisk[m.Process()] {
			m.Start()
		}
	}
}

// endFaults ends all faults and starts all nodes. It does not wait for the recovery.
func (s *simulation) endFaults() {
	s.checkExits()
	s.Reconnect()
	s.SetStore(world.StoreUp)
	for _, m := range s.machines() {
		s.endDiskFaults(m)
		m.SetClock(0)
		m.Start()
	}
}
