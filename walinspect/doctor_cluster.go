package walinspect

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/raftdump"
)

// dirPart is the part of a member's data directory that a problem is in, if the other nodes can repair that part.
type dirPart int

const (
	noPart        dirPart = iota // the other nodes cannot repair it
	partitionPart                // the files of a replicated partition
	walPart                      // wal/ and the checkpoint
	raftPart                     // raft/
)

// partByCode maps a problem code to the part of the directory that the problem is in.
var partByCode = map[string]dirPart{
	"log-short": partitionPart, "partition-stopped": partitionPart, "log-damaged": partitionPart,
	"log-end-unknown": walPart, "journal-gone": walPart, "checkpoint-lost": walPart, "journal-older": walPart,
	"manifest-lost": walPart, "segment-lost": walPart, "journal-damaged": walPart,
	"raft-gone": raftPart, "raft-damaged": raftPart,
}

// membership returns what is known about the cluster of the target's data directory. It is read on first use.
func (t *Target) membership() *raftdump.Membership {
	t.memberOnce.Do(func() {
		dir := &raftdump.Dir{FS: t.disk, Live: t.live, Settings: t.settings}
		if !t.Kafka {
			dir.Root, dir.Path = t.Root, filepath.Join(t.Root, datadir.RaftDir)
		}
		t.member = dir.Membership()
	})
	return t.member
}

// membershipName returns the value of Diagnosis.Membership.
func (t *Target) membershipName() string {
	switch m := t.membership(); {
	case t.Root == "" || t.Kafka:
		return ""
	case m.Member:
		return "member"
	case m.Known:
		return "single"
	}
	return "unknown"
}

// partRepairableByPeers returns the part of the directory that a finding is in, if the other nodes repair that part
// once this node starts. If they cannot, it returns noPart.
func (t *Target) partRepairableByPeers(c *cause, f *finding.Finding) dirPart {
	part := partByCode[c.code]
	if c.code == "other-directory" {
		part = t.foreignPart(f)
	}
	if part == noPart || !t.membership().Member {
		return noPart
	}
	// Without usable metadata the replica sets are unknown. The node learns them by rejoining, and a second run of
	// doctor can then tell what the other nodes could not repair.
	switch m := t.membership(); {
	case !m.RaftUsable || part == raftPart:
		return part
	case part == partitionPart && f.Partition != nil && m.Replicated(f.Topic, *f.Partition):
		return part
	case part == walPart && len(m.Unreplicated()) == 0:
		return part
	}
	return noPart
}

// foreignPart returns the part that holds a file of another data directory. If neither wal/ nor raft/ matches the
// identity, it is the identity that is foreign, which only a repair plan rebuilds.
func (t *Target) foreignPart(f *finding.Finding) dirPart {
	foreign := func(dir string) bool {
		owner, ok := statefile.ReadDirectoryID(t.fs, filepath.Join(t.Root, dir, datadir.ManifestBase))
		return ok && owner != t.dirID
	}
	switch {
	case foreign(datadir.WALDir) && foreign(datadir.RaftDir):
		return noPart
	case inDir(f, datadir.RaftDir):
		return raftPart
	case inDir(f, datadir.WALDir):
		return walPart
	}
	return noPart
}

// adviseForCluster rewrites an explained problem according to what is known about the directory's cluster.
func (t *Target) adviseForCluster(p *Problem) {
	if p.Code == "identity-lost" && t.Root != "" && !t.exists(t.Root, datadir.RaftDir) {
		t.adviseWithoutClusterID(p)
		return
	}
	if m := t.membership(); p.Code == "io-error" && m.Member && len(m.Unreplicated()) == 0 {
		p.Diagnosis = fmt.Sprintf("Reading %s fails with an I/O error, and this node is a member of a cluster (%s). "+
			"If the disk cannot be made readable again, keep it and start the node on an empty one. If only some "+
			"files are unreadable, set the node's files aside. It then copies its replicas from the other nodes. Only "+
			"if none of them is left: %s",
			p.first.File, m.Evidence, p.Next)
		p.Next = t.startEmptyCommand()
		return
	}
	if t.Root == "" || t.Kafka || (p.part == noPart && partByCode[p.Code] == noPart) {
		return
	}
	m := t.membership()
	switch {
	case p.part != noPart && !p.needsLocalRepair:
		t.leaveToPeers(p)
	case m.Member && partByCode[p.Code] == walPart:
		p.Diagnosis += " The other nodes of the cluster cannot repair this, because they have no replica of " +
			firstNames(m.Unreplicated()) + "."
	case !m.Known && partByCode[p.Code] == raftPart:
		p.Diagnosis += " It is unknown whether this node was a member of a cluster. If it was, apply no plan: start " +
			"it with its usual settings, and it rejoins."
	}
}

// adviseWithoutClusterID advises on a directory that has lost both its identity and raft/.
func (t *Target) adviseWithoutClusterID(p *Problem) {
	p.Diagnosis = "The identity file and raft/ are both lost, so no file tells which cluster this directory belongs " +
		"to. Restore them if you have a backup. "
	if m := t.membership(); m.Member {
		p.Diagnosis += fmt.Sprintf("Otherwise set its files aside, and the node rejoins its cluster (%s) as an "+
			"empty one. If other nodes are damaged too, or a partition has no other replica, keep the partitions "+
			"with 'chronik recover' instead. Only if no other node is left: %s", m.Evidence,
			advice.Command("repair plan").Switch("--standalone").Arg(t.Root))
		p.Next = t.startEmptyCommand()
		return
	}
	p.Diagnosis += "Otherwise a repair plan makes it a new single-node cluster with the topics on this disk. It is " +
		"unknown whether this node was a member of a cluster. If it was, do not apply that plan: give " +
		"'chronik recover' the directories of all nodes."
}

// startEmptyCommand returns the command that sets the node's files aside, and starts the node without them. If that
// may lose records, the command only prints the plan.
func (t *Target) startEmptyCommand() advice.Step {
	if t.membership().MayHaveOnlyReplica() {
		return t.repairCommand().Switch("--set-aside")
	}
	return t.repairCommand().Switch("--set-aside", "--apply").Then(t.serveCommand())
}

// StartCommand returns the command that starts the node after a diagnosis, and whether it sets its files aside.
func (t *Target) StartCommand(d *Diagnosis) (start advice.Step, startsEmpty bool) {
	if t.startsNode(d.Next) && !isSameStep(d.Next, t.serveCommand()) {
		return d.Next, true
	}
	return t.serveCommand(), false
}

// NeedsRepair reports whether the next command of a diagnosis comes before the startup of the node.
func (t *Target) NeedsRepair(d *Diagnosis) bool {
	return !t.startsNode(d.Next) && !isSameStep(d.Next, clusterStatus) && d.Next.Name() != "wal stats"
}

// DescribeWAL returns the state of the WAL and its checkpoint in a word: intact, damaged or lost.
func (d *Diagnosis) DescribeWAL() string {
	switch {
	case d.HasProblem("journal-gone"):
		return "lost"
	case slices.ContainsFunc(d.Problems, func(p Problem) bool {
		return partByCode[p.Code] == walPart || p.Code == "undecided" || p.Code == "journal-unusable"
	}):
		return "damaged"
	case d.HasProblem("identity-lost"), d.HasProblem("io-error"), d.HasProblem("denied"):
		return "unknown"
	}
	return "intact"
}

// HasProblem reports whether the diagnosis has a problem with the given code.
func (d *Diagnosis) HasProblem(code string) bool {
	return slices.ContainsFunc(d.Problems, func(p Problem) bool { return p.Code == code })
}

// Doubts names the replicas of a directory that may lack acknowledged records.
type Doubts struct {
	AllInDoubt bool     `json:"all_replicas_in_doubt,omitempty"` // because of damage in wal/
	InDoubt    []string `json:"replicas_in_doubt,omitempty"`     // sorted
}

// noteDoubt records which replicas a finding with a problem code affects.
func (d *Doubts) noteDoubt(code string, f *finding.Finding) {
	part := partByCode[code]
	if part != walPart && part != partitionPart && code != "undecided" && code != "rolled-back" {
		return
	}
	switch {
	case f.Partition != nil:
		d.AddDoubt(logstate.DirName(f.Topic, *f.Partition))
	case len(f.Lost) == 0 || f.Incomplete: // otherwise each affected partition has a finding of its own
		d.AllInDoubt = true
	}
}

// AddDoubt adds the replica in a partition directory.
func (d *Doubts) AddDoubt(name string) {
	if i, found := slices.BinarySearch(d.InDoubt, name); !found {
		d.InDoubt = slices.Insert(d.InDoubt, i, name)
	}
}

// MayLackRecords reports whether the replica in a partition directory may lack acknowledged records.
func (d *Doubts) MayLackRecords(name string) bool {
	_, found := slices.BinarySearch(d.InDoubt, name)
	return found || d.AllInDoubt
}

// leaveToPeers advises starting the node, which then resyncs the lost data from the other nodes.
func (t *Target) leaveToPeers(p *Problem) {
	p.LeftToPeers = true
	switch p.part {
	case partitionPart:
		p.Diagnosis = fmt.Sprintf(
			"This node's replica of a partition is damaged (%s), and the cluster has other replicas. The node "+
				"repairs it from them when startup or a read finds the damage. Only if none of them is left: %s",
			p.first.File, p.Next)
	case walPart:
		p.Diagnosis = fmt.Sprintf("The WAL or its checkpoint is unusable (%s), and this node is a member of a "+
			"cluster (%s). Start the node, and it copies the missing records from the other replicas. If other nodes "+
			"are damaged too, first give doctor the directories of all nodes. Only if none of them is left: %s",
			p.first.File, t.membership().Evidence, p.Next)
	case raftPart:
		p.Diagnosis = fmt.Sprintf("The Raft state is lost or damaged (%s), and this node is a member of a cluster "+
			"(%s). Start the node while the other nodes are running, and it rejoins and gets the metadata from them. "+
			"If most nodes are damaged, start them all and run 'chronik recover'.", p.first.File,
			t.membership().Evidence)
	}
	if p.part == partitionPart && t.peersCouldNotRepair(&p.first) {
		p.Diagnosis = fmt.Sprintf("This node's replica of a partition is damaged (%s). The node has already run with "+
			"this damage, and the partition's leader was damaged too, so only the running cluster can determine "+
			"which records are left. Keep this node running, or start it again: %s", p.first.File, t.serveCommand())
		p.Next = clusterStatus
		return
	}
	p.Next = t.serveCommand()
	if t.live {
		p.Next = clusterStatus
	}
}

// checkExcluded reports the marker file that keeps a node from starting on a directory which its cluster has excluded.
func (t *Target) checkExcluded() []finding.Finding {
	var marker datadir.Exclusion
	found, err := datadir.ReadMarker(t.disk, t.Root, datadir.ExcludedFile, &marker)
	if !found || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	if marker.RecoveryEpoch > 0 && t.membership().RecoveryEpoch() >= marker.RecoveryEpoch {
		return nil // the quorum recovery that excluded the node has been applied to this directory too
	}
	f := finding.Finding{
		Code: finding.Excluded, Verdict: finding.Corrupt, File: datadir.ExcludedFile, Record: "marker",
		Evidence: marker.Reason, Remedy: finding.Examine,
		// Without a RecoveryEpoch, this directory is a copy. The node runs on the original, so the copy must not be
		// started.
		Next: clusterStatus,
	}
	if err != nil {
		f.Evidence = err.Error()
	}
	if marker.RecoveryEpoch > 0 {
		f.Next = t.startEmptyCommand()
	}
	f.SetDefaultReason()
	return []finding.Finding{f}
}

// peersCouldNotRepair reports whether the incident log says that the node tried to repair a partition from the other
// replicas, found the partition's leader offline too, and has not repaired the partition after that.
func (t *Target) peersCouldNotRepair(f *finding.Finding) (waiting bool) {
	if f.Partition == nil {
		return false
	}
	// If the incident log cannot be read, the result is false. Doctor then advises starting the node, which is never
	// harmful.
	_, _ = datadir.ReadIncidents(t.fs, t.Root, func(i datadir.Incident) {
		if i.Topic != f.Topic || i.Partition != *f.Partition {
			return
		}
		if i.Class == datadir.Repaired || i.Reason == datadir.ReasonLeaderOffline {
			waiting = i.Class != datadir.Repaired
		}
	})
	return waiting
}

// checkRolledBack reports the marker file of a directory that was restored from an earlier state and has not caught up
// yet.
func (t *Target) checkRolledBack() []finding.Finding {
	var marker datadir.Rollback
	found, err := datadir.ReadMarker(t.disk, t.Root, datadir.RolledBackFile, &marker)
	if !found || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	f := finding.Finding{
		Code: finding.RolledBack, Verdict: finding.Corrupt, File: datadir.RolledBackFile, Record: "marker",
		Evidence: marker.Reason, Next: t.serveCommand(), Remedy: finding.Restart,
	}
	if err != nil {
		f.Evidence = err.Error()
	}
	f.SetDefaultReason()
	return []finding.Finding{f}
}

// checkStoppedItself reports the error with which the node has stopped itself, unless it has been ready since.
func (t *Target) checkStoppedItself() []finding.Finding {
	stop, _ := datadir.ReadOpenStop(t.fs, t.Root) // Verify reports an unreadable incident log
	if stop == nil || t.exists(t.Root, datadir.ExcludedFile) {
		return nil // checkExcluded has the cause and the next step of an exclusion
	}
	f := finding.Finding{
		Code: finding.StoppedItself, Verdict: finding.Notice, File: datadir.IncidentsFile, Record: stop.ID,
		Evidence: fmt.Sprintf("at %s: %s", stop.Time.Format(time.RFC3339), stop.Message),
		Next:     t.serveCommand(), Remedy: finding.Restart,
	}
	switch {
	case t.membership().IsDivergence(stop):
		f.Code = finding.Diverged
		f.Verdict = finding.Corrupt
		f.Remedy = finding.Examine
	case stop.Reason == datadir.ReasonDiverged:
		return nil // the Raft state has been replaced since
	}
	f.SetDefaultReason()
	return []finding.Finding{f}
}

// checkNodeID reports a directory whose identity contradicts node.id in the settings that name it.
func (t *Target) checkNodeID() []finding.Finding {
	own, configured, differ := t.membership().NodeConflict()
	if !differ {
		return nil
	}
	f := finding.Finding{
		Code: finding.OtherNode, Verdict: finding.Corrupt, File: datadir.IdentityBase, Record: "identity",
		Evidence: fmt.Sprintf("the directory belongs to node %d, and the settings have node.id=%d", own, configured),
		Next:     t.serveCommand(), Remedy: finding.Examine,
	}
	f.SetDefaultReason()
	return []finding.Finding{f}
}

// firstNames lists up to three names and counts the rest.
func firstNames(names []string) string {
	const most = 3
	if len(names) > most {
		names = append(slices.Clone(names[:most]), fmt.Sprintf("and %d more", len(names)-most))
	}
	return strings.Join(names, ", ")
}
