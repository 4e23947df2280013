package world

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// The ports of every node.
const (
	KafkaPort = 9092
	PeerPort  = 9192
	AdminPort = 9644
)

// Machine is a host with a disk, on which one node runs.
type Machine struct {
	Number int // unique in the world, from 1
	NodeID int
	// Settings are further KEY=VALUE pairs for this node alone.
	Settings []string

	world       *World
	cluster     *Cluster // nil if the machine was not added to one
	root        string   // the mount point of the disk
	dataName    string   // of the data directory
	process     *Process // the latest; nil before the first startup
	isReady     atomic.Bool
	hasScrubbed atomic.Bool

	disk          atomic.Pointer[vfstest.Mem]
	system        *vfstest.Mem           // has machineIDFile
	trap          atomic.Pointer[func()] // runs inside the next write to the disk
	writesLeft    atomic.Int64           // see KillAfterWrites
	rejectsWrites atomic.Bool
	openFailure   atomic.Pointer[func(name string) error]
	clockOffset   atomic.Int64

	syncDelay    atomic.Int64           // see SlowDisk
	hangingCalls atomic.Pointer[string] // see HangDisk
	isPaused     atomic.Bool
}

// AddMachine adds a machine with an empty disk.
func (w *World) AddMachine() *Machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := &Machine{Number: len(w.machines) + 1, world: w, dataName: "data", system: vfstest.NewMem(0)}
	m.SetMachineID(fmt.Sprint("original", m.Number))
	m.root = fmt.Sprint("/node", m.Number)
	m.Wipe()
	w.machines = append(w.machines, m)
	return m
}

// MachineOf returns the machine whose disk has a path, or nil.
func (w *World) MachineOf(path string) *Machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.machines {
		if rest, ok := strings.CutPrefix(path, m.root); ok && (rest == "" || rest[0] == '/') {
			return m
		}
	}
	return nil
}

func (m *Machine) hostNumber() byte {
	if m == nil {
		return clientHost
	}
	return byte(m.Number)
}

func (m *Machine) now() time.Time {
	if m == nil {
		return time.Now()
	}
	return time.Now().Add(time.Duration(m.clockOffset.Load()))
}

// Address returns HOST:PORT for a port of the machine.
func (m *Machine) Address(port int) string { return addressOf(m.hostNumber(), port).String() }

// DataDir returns the node's data directory.
func (m *Machine) DataDir() string { return path.Join(m.root, m.dataName) }

// RenameDataDir gives the data directory of a stopped node another name on its disk.
func (m *Machine) RenameDataDir(name string) {
	before := m.DataDir()
	m.dataName = name
	// A new node may not have created it yet.
	if err := m.Disk().Rename(before, m.DataDir()); !errors.Is(err, fs.ErrNotExist) {
		m.world.Must(errors.Join(err, m.Disk().SyncDir(m.root)))
	}
}

// machineIDFile is the only file that the processes of a machine do not share with others.
const machineIDFile = "/etc/machine-id"

// SetMachineID replaces the ID of the machine's installation of Linux.
func (m *Machine) SetMachineID(id string) {
	m.world.Must(vfs.MkdirAll(m.system, path.Dir(machineIDFile)))
	m.world.Must(vfs.WriteFile(m.system, machineIDFile, []byte(id+"\n")))
}

// Disk returns the disk, whose paths are those of the whole tree. A power loss replaces it with what has survived.
func (m *Machine) Disk() *vfstest.Mem { return m.disk.Load() }

// SetDisk replaces the disk of a machine whose node is not running.
func (m *Machine) SetDisk(disk *vfstest.Mem) {
	disk.SetHook(func(vfstest.Op) {
		if trap := m.trap.Swap(nil); trap != nil {
			(*trap)()
		}
	})
	m.disk.Store(disk)
}

// Wipe gives the machine an empty disk.
func (m *Machine) Wipe() {
	disk := vfstest.NewMem(uint64(m.Number))
	m.world.Must(errors.Join(disk.Mkdir(m.root), disk.SyncFS("/")))
	disk.SetLimit(m.world.DiskSize)
	m.SetDisk(disk)
}

// FillDisk leaves no free space on the disk. Disk().SetLimit ends that.
func (m *Machine) FillDisk() { m.LeaveFree(0) }

// LeaveFree lets other programs take the free space of the disk, except for some bytes.
func (m *Machine) LeaveFree(bytes int64) {
	const size = 1 << 40
	m.Disk().SetLimit(size)
	free, err := m.Disk().Free(m.root)
	m.world.Must(err)
	m.Disk().SetLimit(max(1, size-free+bytes))
}

// RejectWrites makes every write to the disk fail with EIO, or ends that.
func (m *Machine) RejectWrites(reject bool) { m.rejectsWrites.Store(reject) }

// FailOpens makes every process fail to open or list those names on the disk for which fail returns an error.
func (m *Machine) FailOpens(fail func(name string) error) { m.openFailure.Store(&fail) }

// KillAfterWrites kills the node's process after that many of its writes to the disk. 0 cancels that.
func (m *Machine) KillAfterWrites(count int) { m.writesLeft.Store(int64(count)) }

// SetClock sets how far the machine's wall clock is ahead.
func (m *Machine) SetClock(offset time.Duration) { m.clockOffset.Store(int64(offset)) }

// PowerOn powers the machine on, and returns a new process in which the caller runs a node.
func (m *Machine) PowerOn() *Process {
	m.setOff(false)
	m.Resume()
	m.isReady.Store(false)
	m.hasScrubbed.Store(false)
	m.process = m.world.newProcess(m)
	return m.process
}

// PowerOff ends the machine's process, and leaves its disk as it is. The other ends of its connections notice nothing.
func (m *Machine) PowerOff() {
	m.setOff(true)
	m.process.Kill()
}

func (m *Machine) setOff(isOff bool) {
	n := m.world.network
	n.change(func() { n.isOff[m.Number] = isOff })
}

// Start powers the machine on and runs `chronik serve` with further flags, unless the node is running.
func (m *Machine) Start(flags ...string) {
	if m.IsRunning() {
		return
	}
	w := m.world
	w.Tracef("start node%d %s", m.Number, strings.Join(flags, " "))
	args := []string{
		"serve", "--data-dir", m.DataDir(), "--node-id", strconv.Itoa(m.NodeID), "--listen", m.Address(KafkaPort),
		"--peer-listen", m.Address(PeerPort), "--admin-listen", m.Address(AdminPort),
	}
	if len(m.cluster.Machines) > 1 {
		args = append(args, "--set", "chronik.peers="+strings.Join(m.cluster.Addresses(PeerPort), ","))
		if !m.hasSetting("chronik.peer.tls.cert") {
			args = append(args, "--set", "chronik.peer.tls.required=false") // TLS would slow every simulation down
		}
	}
	// A test changes the settings on purpose. It can withdraw this consent with a setting of its own.
	args = append(args, "--set", fmt.Sprintf("%s=authentication:%[2]d,authorizer:%[2]d,backup:%[2]d,retention:%[2]d",
		config.ConsentKey, w.starts.Add(1)))
	for _, setting := range slices.Concat(m.cluster.Settings, m.Settings) {
		args = append(args, "--set", setting)
	}
	m.PowerOn()
	m.process.stderr.keepBytes = 64 << 10
	m.process.stderr.observe = func(line []byte) {
		if bytes.HasPrefix(line, []byte("ready: ")) {
			m.isReady.Store(true)
		}
		if bytes.Contains(line, []byte("checksums compared")) {
			m.hasScrubbed.Store(true)
		}
		if w.OnLog != nil {
			w.OnLog(m, line)
		}
		fmt.Fprintf(w.log, "node%d %s", m.Number, line)
	}
	m.process.start(append(args, flags...), "")
}

func (m *Machine) hasSetting(key string) bool {
	return slices.ContainsFunc(slices.Concat(m.cluster.Settings, m.Settings), func(setting string) bool {
		return strings.HasPrefix(setting, key+"=")
	})
}

// IsRunning reports whether the node's process exists.
func (m *Machine) IsRunning() bool { return m.process != nil && !m.process.isDead.Load() }

// IsReady reports whether the node runs and has printed its "ready" line.
func (m *Machine) IsReady() bool { return m.IsRunning() && m.isReady.Load() }

// HasScrubbed reports whether the latest process has logged the end of a scrub.
func (m *Machine) HasScrubbed() bool { return m.hasScrubbed.Load() }

// Log returns the end of what the latest process has written to stderr.
func (m *Machine) Log() string { return m.process.stderr.String() }

// Process returns the latest process of the node.
func (m *Machine) Process() *Process { return m.process }

// Stop shuts the node down gracefully, and waits for its end.
func (m *Machine) Stop() Result {
	m.process.Terminate()
	return m.process.Wait()
}

// Kill kills the nodes at one instant. What they have written stays in the page cache.
func (w *World) Kill(machines ...*Machine) {
	strike(machines, func(m *Machine) { m.process.Kill() })
}

// CutPower ends the machines at one instant. Their disks lose a part of what was not fsynced, and the other ends of
// their connections notice nothing.
func (w *World) CutPower(machines ...*Machine) {
	rng := rand.New(rand.NewPCG(w.Rand.Uint64(), 0))
	modes := []vfstest.Mode{vfstest.None, vfstest.Random, vfstest.Prefix, vfstest.ByFile}
	strike(machines, func(m *Machine) {
		m.PowerOff()
		m.Disk().PowerOff()
		m.SetDisk(m.Disk().CrashMode(rng, modes[rng.IntN(len(modes))]))
	})
}

// strike ends machines inside a write to the disk of the first, if there is one within a second. A write itself takes
// no time, so at any other moment none would be in progress.
func strike(machines []*Machine, end func(*Machine)) {
	done := make(chan struct{})
	endAll := func() {
		defer close(done)
		for _, m := range machines {
			end(m)
		}
	}
	machines[0].trap.Store(&endAll)
	select {
	case <-done:
	case <-time.After(time.Second):
		if machines[0].trap.Swap(nil) != nil {
			endAll()
		}
		<-done
	}
}
