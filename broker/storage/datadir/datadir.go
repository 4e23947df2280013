// Package datadir manages a node's data directory as a whole: the names in it, its identity, its lock, the incident
// log, and the evidence and quarantine directories.
//
// The lock ensures that only one process writes to the directory. The identity prevents its use by another node or with
// an unknown format. Files that an operator may still need are quarantined instead of deleted, and bytes are saved as
// evidence before they are truncated.
//
// Open takes the lock and is used by the node and by repairs. Inspect, IsLocked and ReadIncidents change nothing and do
// not keep the lock.
package datadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// Names in a data directory. The constants that end in Base name state files, which consist of two files each (see
// package statefile).
const (
	IdentityBase   = "identity"
	IncidentsFile  = "incidents.jsonl"
	AuditFile      = "audit.log"      // default name; see package audit
	ProbeFile      = "disk-probe.tmp" // exists while the node measures its disk; its content means nothing
	WALDir         = "wal"
	RaftDir        = "raft"
	TopicsDir      = "topics"
	QuarantineDir  = "quarantine"
	EvidenceDir    = "evidence"
	ManifestBase   = "manifest"   // in wal/ and raft/
	CheckpointBase = "checkpoint" // in wal/
	HardStateBase  = "hardstate"  // in raft/
	SnapshotsDir   = "snapshots"  // in raft/
)

// Errors of Open and Inspect. Each is wrapped with the directory and the next step.
var (
	// ErrLocked means that another process is using the directory.
	ErrLocked = vfs.ErrLocked
	// ErrOtherNode means that the directory belongs to a node with another ID.
	ErrOtherNode = errors.New("belongs to another node")
	// ErrOtherCluster means that the directory belongs to another cluster.
	ErrOtherCluster = errors.New("belongs to another cluster")
	// ErrForeign means that the directory is not empty and is not chronik's.
	ErrForeign = errors.New("is not empty and is not a chronik data directory")
	// ErrNoIdentity means that the directory holds chronik data but no readable identity.
	ErrNoIdentity = errors.New("has data but no readable identity")
	// ErrMissing means that the path is not a data directory.
	ErrMissing = errors.New("is not a chronik data directory")
)

// Options configure Open.
type Options struct {
	// NodeID is the expected node ID. -1 accepts the ID in the directory, and uses 1 for a new directory.
	NodeID int32
	// ClusterID is the expected cluster ID. If it is empty, any ID is accepted, and a new directory gets a random one.
	ClusterID string
	Now       func() time.Time // clock of the incident log; nil means time.Now
	Rand      io.Reader        // source of new IDs; nil means crypto/rand
	// AllowsOtherFiles lets a new directory have plain files that are not Kafka's, as start scripts write them.
	AllowsOtherFiles bool
	// StopSignal is closed when the process is asked to stop. What is deleted afterwards is not written back.
	StopSignal <-chan struct{}
}

// Dir is a data directory that this process has locked.
type Dir struct {
	fsys      vfs.FS
	path      string
	state     *statefile.File
	id        atomic.Pointer[Identity] // atomic because peers request it while it may change
	lock      io.Closer
	keeper    *vfs.Keeper
	incidents *incidentLog

	stop              stopWatch
	isWriteBackMarked bool            // this process may have created WriteBackFile
	owed              map[string]bool // the files of the last ListLostFiles that are not written back yet
}

// Open locks a data directory and validates its node ID, cluster ID and format version. If the directory is missing or
// empty, Open initializes it, and it stays in the bootstrapping state until MarkBootstrapped is called.
//
// The errors are ErrLocked, ErrRepairInterrupted, ErrOtherNode, ErrOtherCluster, ErrForeign, ErrNoIdentity,
// ErrUnfinishedCopy, *statefile.VersionError and I/O errors.
func Open(fsys vfs.FS, path string, o Options) (*Dir, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	if err := vfs.MkdirAll(fsys, path); err != nil {
		return nil, fmt.Errorf("open data directory: %w", err)
	}
	// The lock is taken before the identity is read, so that two processes cannot both initialize the directory.
	lock, err := Lock(fsys, path)
	if errors.Is(err, ErrLocked) {
		return nil, fmt.Errorf(
			"open data directory %s: %w; stop that process, or give this node a separate directory (--data-dir)",
			path, ErrLocked)
	}
	if err != nil {
		return nil, fmt.Errorf("open data directory: %w", err)
	}
	d := &Dir{fsys: fsys, path: path, lock: lock, keeper: vfs.Keep(lock, rankFile), owed: map[string]bool{}}
	if err := d.open(o); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	d.watchStopSignal(o.StopSignal)
	return d, nil
}

// checkMounted fails if wal/, raft/ or topics/ is a dangling symbolic link, which usually means that a volume is not
// mounted. Recovery would take the directory for lost, and a cluster member would begin to replace it.
func (d *Dir) checkMounted() error {
	// Other checks report a directory that cannot be listed.
	entries, _ := d.fsys.ReadDir(d.path)
	for _, e := range entries {
		if vfs.IsDanglingLink(e) && slices.Contains([]string{WALDir, RaftDir, TopicsDir}, e.Name()) {
			name := filepath.Join(d.path, e.Name())
			if _, err := d.fsys.Stat(name); err != nil {
				return fmt.Errorf("open data directory: %s %w: mount the volume that it points to, or remove the "+
					"link: %w", name, vfs.ErrDanglingLink, err)
			}
		}
	}
	return nil
}

func (d *Dir) open(o Options) error {
	if err := d.checkMounted(); err != nil {
		return err
	}
	if err := CheckUnfinishedCopy(d.fsys, d.path); err != nil {
		return err
	}
	// An interrupted repair is checked before the identity, because it may have left that in an intermediate state too.
	if err := CheckInterruptedRepair(d.fsys, d.path); err != nil {
		return err
	}
	// The identity may be among the files of a write-back too.
	wasInterrupted, err := d.finishWriteBack(o.Now())
	if err != nil {
		return err
	}
	state, err := loadIdentity(d.fsys, d.path)
	switch {
	case errors.Is(err, statefile.ErrMissing):
		err = d.createIdentity(o)
	case err == nil:
		d.state = state
		err = d.checkIdentity(o)
	default:
		// A corrupted identity may be replaced only if no read failed, in which case bad wraps no I/O error, and no
		// data depends on it.
		var bad *statefile.UnusableError
		if errors.As(err, &bad) && bad.Unwrap() == nil && d.hasNoData() {
			err = d.recreateIdentity(o)
		}
	}
	if err != nil {
		return err
	}
	d.incidents, err = openIncidentLog(d.fsys, d.path, o.Now)
	if err == nil && wasInterrupted {
		// The hold on deletions reports it too, so a full disk need not prevent the startup.
		_, _ = d.ReportEvent(Incident{Class: FilesDeleted, Message: InterruptedWriteBackReason, Next: LostFilesAdvice})
	}
	return err
}

// createIdentity creates a new identity, unless the directory holds data or foreign files.
func (d *Dir) createIdentity(o Options) error {
	entries, err := d.fsys.ReadDir(d.path)
	if err != nil {
		return fmt.Errorf("open data directory: %w", err)
	}
	for _, e := range entries {
		switch {
		case isDataName(e.Name()):
			// The existing files record the old directory ID, so a new identity would make all of them foreign.
			return fmt.Errorf("open data directory %s: it %w (it contains %s); restore identity.0 or identity.1 from "+
				"a backup, or rebuild them: %s",
				d.path, ErrNoIdentity, advice.Escape(e.Name()), advice.Command("recover", d.path))
		case o.AllowsOtherFiles && e.Mode().IsRegular() && e.Name() != "meta.properties" &&
			!strings.HasSuffix(e.Name(), "checkpoint"):
		case !isIgnorableName(e.Name()):
			next := "choose an empty directory"
			if slices.ContainsFunc(entries, func(e fs.FileInfo) bool { return e.Name() == "meta.properties" }) {
				next = "it is an Apache Kafka log directory: to continue with the data of a single broker, set " +
					"chronik.kafka.takeover=true, as the image's target kafka does; for several brokers, stop Kafka and " +
					"import their directories with 'chronik wal replay DIR... --to-dir OUT'; or choose an empty directory"
			}
			return fmt.Errorf("open data directory %s: it %w (it contains %s); %s", d.path, ErrForeign,
				advice.Escape(e.Name()), next)
		}
	}
	id, err := newIdentity(o)
	if err != nil {
		return fmt.Errorf("open data directory %s: %w", d.path, err)
	}
	state, err := statefile.Create(d.fsys, filepath.Join(d.path, IdentityBase), IdentityKind, FormatVersion, [16]byte{},
		id.encode())
	if err != nil {
		return fmt.Errorf("open data directory: %w", err)
	}
	d.state = state
	d.id.Store(&id)
	return nil
}

// hasNoData reports whether the directory holds no data besides a partial identity. That is the case after a crash
// during the very first startup.
func (d *Dir) hasNoData() bool {
	entries, err := d.fsys.ReadDir(d.path)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.FileInfo) bool { return isDataName(e.Name()) })
}

func (d *Dir) recreateIdentity(o Options) error {
	for _, name := range statefile.Names(filepath.Join(d.path, IdentityBase)) {
		if err := vfs.RemoveAll(d.fsys, name); err != nil {
			return fmt.Errorf("open data directory: %w", err)
		}
	}
	return d.createIdentity(o)
}

// checkIdentity compares the identity with the options, and makes both of its copies durable.
func (d *Dir) checkIdentity(o Options) error {
	id, err := decodeIdentity(d.state.Body())
	if err != nil {
		return fmt.Errorf("open data directory %s: identity: %w; restore identity.0 and identity.1 from a backup",
			d.path, err)
	}
	d.id.Store(&id)
	if err := d.replaceUnusedIdentity(o); err != nil {
		return fmt.Errorf("open data directory %s: %w", d.path, err)
	}
	switch id = d.Identity(); {
	case o.NodeID >= 0 && o.NodeID != id.NodeID:
		return fmt.Errorf(
			"open data directory %s: it %w: node.id %d, not %d; mount this node's own volume, or start with node.id=%d",
			d.path, ErrOtherNode, id.NodeID, o.NodeID, id.NodeID)
	case o.ClusterID != "" && o.ClusterID != id.ClusterID:
		return fmt.Errorf("open data directory %s: it %w: %s, not %s; choose another directory", d.path,
			ErrOtherCluster, id.ClusterID, o.ClusterID)
	}
	// The copies are repaired only after the checks, so that a directory of another node or cluster is not modified.
	if err := d.state.Repair(); err != nil {
		return fmt.Errorf("open data directory: %w", err)
	}
	return d.fsys.SyncDir(d.path)
}

// loadIdentity reads the identity's state file.
func loadIdentity(fsys vfs.FS, path string) (*statefile.File, error) {
	f, err := statefile.Load(fsys, filepath.Join(path, IdentityBase), IdentityKind, FormatVersion, [16]byte{})
	var bad *statefile.UnusableError
	// Only corruption is reported as a lost identity. After an I/O error, the copies may still be intact.
	if errors.As(err, &bad) && bad.Unwrap() == nil {
		return nil, fmt.Errorf("open data directory %s: it %w; restore identity.0 or identity.1 from a backup, or "+
			"rebuild them: %s: %w", path, ErrNoIdentity, advice.Command("recover", path), err)
	}
	if err != nil {
		return nil, fmt.Errorf("open data directory %s: %w", path, err)
	}
	return f, nil
}

// Path returns the path of a file inside the directory. Without arguments it returns the directory itself.
func (d *Dir) Path(elements ...string) string {
	return filepath.Join(append([]string{d.path}, elements...)...)
}

// Identity returns the current identity of the directory.
func (d *Dir) Identity() Identity { return *d.id.Load() }

// ResetBootstrap removes what an interrupted bootstrap left in wal/, raft/ and topics/, and generates a new member ID
// if there was a raft/. It fails if the directory is already bootstrapped.
func (d *Dir) ResetBootstrap() error {
	if d.Identity().Bootstrapped {
		return fmt.Errorf("reset bootstrap of %s: the directory is already bootstrapped; nothing was removed", d.path)
	}
	if name, err := firstPartition(d.fsys, d.path); err != nil {
		return fmt.Errorf("reset bootstrap of %s: %w", d.path, err)
	} else if name != "" {
		return fmt.Errorf("reset bootstrap of %s: nothing was removed: %w", d.path, oldIdentityError(d.path, name))
	}
	// An interrupted join may have acknowledged Raft entries. The active controller would take a member that has lost
	// them for one whose disk was rolled back, so the node joins again as another member.
	hasRaft, err := vfs.Exists(d.fsys, d.Path(RaftDir))
	if err == nil && hasRaft {
		err = d.storeWithNewMemberID(d.Identity())
	}
	if err != nil {
		return fmt.Errorf("reset bootstrap of %s: %w", d.path, err)
	}
	for _, name := range []string{WALDir, RaftDir, TopicsDir} {
		if err := vfs.RemoveAll(d.fsys, d.Path(name)); err != nil {
			return fmt.Errorf("reset bootstrap of %s: %w", d.path, err)
		}
	}
	return d.fsys.SyncDir(d.path)
}

// oldIdentityError returns the error for a directory that has a partition, although its identity is not bootstrapped.
func oldIdentityError(path, partition string) error {
	return fmt.Errorf("it %w: the identity says that the directory was never bootstrapped, but it contains %s, so an "+
		"old identity must have been restored; restore identity.0 and identity.1 from a backup, or rebuild them: %s",
		ErrNoIdentity, advice.Escape(filepath.Join(TopicsDir, partition)), advice.Command("recover", path))
}

// firstPartition returns the name of the first entry in topics/, or "" if there is none. A directory that is still
// bootstrapping has no partitions.
func firstPartition(fsys vfs.FS, path string) (string, error) {
	entries, err := fsys.ReadDir(filepath.Join(path, TopicsDir))
	if errors.Is(err, fs.ErrNotExist) || (err == nil && len(entries) == 0) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return entries[0].Name(), nil
}

// Join records that the directory will belong to an existing cluster. It does nothing if the directory is already
// bootstrapped.
func (d *Dir) Join(clusterID string) error {
	if d.Identity().Bootstrapped || clusterID == d.Identity().ClusterID {
		return nil
	}
	id := d.Identity()
	id.ClusterID = clusterID
	// The ID is validated before it is stored, because the next startup would reject an invalid identity.
	if _, err := decodeIdentity(id.encode()); err != nil {
		return fmt.Errorf("join cluster %.40q: %w", clusterID, err)
	}
	return d.storeIdentity(id)
}

// BeginRejoin records that raft/ is lost and generates a new member ID. A node that has lost its votes must not vote
// again under the ID that cast them.
func (d *Dir) BeginRejoin() error {
	id := d.Identity()
	id.Rejoining = true
	return d.storeWithNewMemberID(id)
}

func (d *Dir) storeWithNewMemberID(id Identity) error {
	fresh, err := newIdentity(Options{ClusterID: id.ClusterID, NodeID: id.NodeID})
	if err != nil {
		return err
	}
	id.MemberID = fresh.MemberID
	return d.storeIdentity(id)
}

// FinishRejoin records that raft/ is complete again.
func (d *Dir) FinishRejoin() error {
	id := d.Identity()
	id.Rejoining = false
	return d.storeIdentity(id)
}

func (d *Dir) storeIdentity(id Identity) error {
	if id == d.Identity() {
		return nil
	}
	if err := d.state.Store(id.encode()); err != nil {
		return err
	}
	// The new identity is published only once it is durable, so that no peer sees one that a crash could undo.
	d.id.Store(&id)
	return nil
}

// MarkBootstrapped durably records that wal/ and raft/ are complete. From then on, if either is missing, it is reported
// as damage and is never recreated silently.
func (d *Dir) MarkBootstrapped() error {
	if d.Identity().Bootstrapped {
		return nil
	}
	id := d.Identity()
	id.Bootstrapped = true
	return d.storeIdentity(id)
}

// Close releases the lock. A node calls WriteBackLostFiles first.
func (d *Dir) Close() error {
	if d.stop.close != nil {
		d.stop.close()
	}
	return d.lock.Close()
}

// Info is the result of Inspect.
type Info struct {
	Path     string            `json:"path"`
	Identity Identity          `json:"identity"`
	Copies   [2]statefile.Copy `json:"copies"`  // of the identity
	Running  bool              `json:"running"` // a process holds the lock
	Unknown  []string          `json:"unknown"` // names that are not chronik's
	// Bootstrapping means that a crash interrupted the first startup. Nothing was ever acknowledged, and the next
	// startup begins from scratch.
	Bootstrapping bool `json:"founding,omitempty"`
}

// Inspect reads a directory's identity. It changes nothing and holds no lock. Errors are ErrMissing, ErrNoIdentity,
// ErrUnfinishedCopy and *statefile.VersionError.
func Inspect(fsys vfs.FS, path string) (*Info, error) {
	info := &Info{Path: path, Unknown: []string{}}
	entries, err := fsys.ReadDir(path)
	if err != nil {
		return nil, fmt.Errorf("inspect data directory: %w", err)
	}
	if err := CheckUnfinishedCopy(fsys, path); err != nil {
		return nil, err
	}
	hasData := false
	for _, e := range entries {
		hasData = hasData || isDataName(e.Name())
		if base, _ := statefile.Base(e.Name()); base != IdentityBase && !isDataName(e.Name()) &&
			!isIgnorableName(e.Name()) {
			info.Unknown = append(info.Unknown, e.Name())
		}
	}
	state, err := loadIdentity(fsys, path)
	if errors.Is(err, statefile.ErrMissing) {
		if hasData {
			return nil, fmt.Errorf("inspect %s: it %w; restore identity.0 or identity.1 from a backup", path,
				ErrNoIdentity)
		}
		return nil, fmt.Errorf("inspect %s: it %w: there is no %s.0; check --data-dir", path, ErrMissing, IdentityBase)
	}
	if err != nil {
		return nil, err
	}
	info.Copies = state.Copies()
	if info.Identity, err = decodeIdentity(state.Body()); err != nil {
		return nil, fmt.Errorf("inspect %s: identity: %w", path, err)
	}
	if info.Running, err = IsLocked(fsys, path); err != nil {
		return nil, err
	}
	if info.Identity.Bootstrapped {
		return info, nil // the list of topics/ may be long
	}
	name, err := firstPartition(fsys, path)
	// A running node may have finished its bootstrap since the identity was read.
	if name != "" && !info.Running {
		return nil, fmt.Errorf("inspect %s: %w", path, oldIdentityError(path, name))
	}
	info.Bootstrapping = err == nil && name == ""
	return info, nil
}

// FindDanglingLink returns the name of a symbolic link in the directory that has no target, for example because a
// volume is not mounted. It returns "" if there is none.
func FindDanglingLink(fsys vfs.FS, path string) string {
	for _, dir := range []string{"", TopicsDir} {
		entries, err := fsys.ReadDir(filepath.Join(path, dir))
		if err != nil {
			// Other checks report this error.
			continue
		}
		for _, e := range entries {
			if vfs.IsDanglingLink(e) {
				return filepath.Join(dir, e.Name())
			}
		}
	}
	return ""
}

// isDataName reports whether a top-level name in a data directory holds data, and therefore requires an identity.
func isDataName(name string) bool {
	switch name {
	case WALDir, RaftDir, TopicsDir, QuarantineDir, EvidenceDir, RepairsDir, IncidentsFile:
		return true
	}
	return false
}

// isIgnorableName reports whether a top-level name is neither data nor foreign: lost+found, the identity, marker files,
// hint files, the record of the settings, temporary files, and the audit log with its rotated predecessor.
func isIgnorableName(name string) bool {
	base, _ := statefile.Base(name)
	return name == "lost+found" || base == IdentityBase || IsMarker(name) || slices.Contains(HintFiles, name) ||
		name == config.LastStartFile || strings.HasSuffix(name, vfs.TempSuffix) ||
		strings.TrimSuffix(name, ".1") == AuditFile
}
