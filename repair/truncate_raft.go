package repair

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// raftView is the state of a Raft log, with the metadata before a truncation point and at the end of the log.
type raftView struct {
	report        *raftlog.Report
	voters        []uint64
	members       []uint64 // voters and learners
	before, after *metadata.Image
	entries       []string // descriptions of the entries that the truncation would remove
}

func (d *Draft) raftOptions(fsys vfs.FS) raftlog.Options {
	return raftlog.Options{
		FS: fsys, Dir: d.Path(datadir.RaftDir), DirID: d.DirID, Buffered: true, Now: func() time.Time { return d.Now },
	}
}

// readRaft applies the Raft log to its snapshot, with index as the truncation point. It opens the log on a separate
// overlay, so that the writes of opening it do not become part of the plan.
func (d *Draft) readRaft(index uint64) (v *raftView, err error) {
	store, report, err := raftlog.Open(d.raftOptions(vfs.NewOverlay(d.FS)))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	snap, err := store.Snapshot()
	if err != nil {
		return nil, err
	}
	conf := snap.GetMetadata().GetConfState()
	v = &raftView{report: report, voters: conf.GetVoters()}
	v.members = slices.Concat(v.voters, conf.GetVotersOutgoing(), conf.GetLearners(), conf.GetLearnersNext())
	state := metadata.New()
	if err := state.Restore(snap.GetData()); err != nil {
		return nil, fmt.Errorf("metadata snapshot at index %d: %w", snap.GetMetadata().GetIndex(), err)
	}
	v.before = state.Image()
	for at := snap.GetMetadata().GetIndex() + 1; at <= report.Last; {
		entries, err := store.Entries(at, report.Last+1, 4<<20)
		if err != nil {
			return nil, fmt.Errorf("read Raft entries from index %d: %w", at, err)
		}
		for _, e := range entries {
			data := e.GetData()
			// A configuration change is not a metadata command. It is applied without data, so that only the index
			// advances.
			if e.GetType() != raftpb.EntryNormal {
				data = nil
			}
			// A rejected command was rejected on the running node too. Only a command of a newer release makes the
			// result unreliable.
			if r := state.Apply(e.GetIndex(), data); errors.Is(r.Err, metadata.ErrUnsupported) {
				return nil, r.Err
			}
			if at = e.GetIndex() + 1; at <= index {
				v.before = state.Image()
			} else {
				v.entries = append(v.entries, describeEntry(e))
			}
		}
	}
	v.after = state.Image()
	return v, nil
}

// describeEntry returns a one-line description of an entry.
func describeEntry(e *raftpb.Entry) string {
	what := "empty entry of a new active controller"
	if e.GetType() != raftpb.EntryNormal {
		what = e.GetType().String()
	} else if len(e.GetData()) > 0 {
		what = "a command that cannot be decoded"
		if text, err := metadata.CommandJSON(e.GetData()); err == nil {
			what = string(text)
		}
	}
	const most = 160
	if len(what) > most {
		what = what[:most] + "..."
	}
	return fmt.Sprintf("index %d, term %d: %s", e.GetIndex(), e.GetTerm(), what)
}

// maxDescribed limits the entries that a plan lists individually.
const maxDescribed = 20

// TruncateRaft implements `wal truncate --raft-index N`. It removes the entry with that index and all later entries
// from the Raft log. A single-node cluster may remove committed entries if no data on the disk depends on them, and its
// term is then raised above every earlier term. A member of a multi-node cluster may not remove entries, because the
// other members rely on its acknowledgements.
func TruncateRaft(d *Draft, index uint64) error {
	v, err := d.readRaft(index)
	if err != nil {
		return err
	}
	if index > v.report.Last {
		return fmt.Errorf("%w: the Raft log ends at index %d, before index %d", ErrNothingToDo, v.report.Last, index)
	}
	// Entries above the local commit index may have been acknowledged to the leader, and committed because of that.
	if err := d.refuseRaftChange(d.membership()); err != nil {
		return err
	}
	committed := index <= v.report.Commit
	if committed && len(v.voters) != 1 {
		return fmt.Errorf("%w: index %d is committed (the commit index is %d) in a quorum of %d members, and a "+
			"member that loses committed entries must not vote; remove it from the quorum and add it again", ErrRefused,
			index, v.report.Commit, len(v.voters))
	}
	if err := v.checkNoDependents(); err != nil {
		return err
	}
	if err := raftlog.TruncateFrom(d.raftOptions(d.FS), index); err != nil {
		return err
	}
	d.AddSummary(
		"the plan removes the Raft entry at index %d and every later one; the log had commit index %d and last "+
			"index %d, in term %d", index, v.report.Commit, v.report.Last, v.report.Term)
	for i, e := range v.entries {
		if i == maxDescribed {
			d.AddSummary("and %d more; see %s", len(v.entries)-i, advice.Command("raft dump", d.Dir))
			break
		}
		d.AddSummary("removed: %s", e)
	}
	// Entries up to the commit index were acknowledged. Later ones may have been, because the stored commit index can
	// lag.
	d.addLostEntries(index, min(v.report.Last, v.report.Commit), AckYes)
	d.addLostEntries(max(index, v.report.Commit+1), v.report.Last, AckUnknown)
	if committed {
		d.RequireAcceptLoss(
			"the Raft log was committed up to index %d, and the plan removes index %d and every later entry",
			v.report.Commit, index)
	}
	_, err = d.recordIncident(datadir.Incident{
		Class: datadir.Truncated, File: datadir.RaftDir,
		Message: fmt.Sprintf("a repair plan removed index %d and every later entry from the Raft log", index),
	})
	return err
}

func (d *Draft) addLostEntries(first, last uint64, acked Acknowledged) {
	if first <= last {
		d.AddLoss(Loss{
			What: "Raft entries", First: int64(first), Last: int64(last), Count: int64(last - first + 1),
			Acknowledged: acked,
		})
	}
}

// checkNoDependents returns ErrRefused if the truncation would remove a command that has already taken effect: the
// creation of a partition, the deletion of a topic, or the allocation of producer IDs.
func (v *raftView) checkNoDependents() error {
	for id, t := range v.after.TopicsByID {
		old := v.before.TopicsByID[id]
		if old == nil || len(old.Partitions) < len(t.Partitions) {
			return fmt.Errorf(
				"%w: topic %s has partitions on disk that were created at index %d; truncate at a higher index",
				ErrRefused, t.Name, firstNewPartitionIndex(old, t))
		}
	}
	for id, t := range v.before.TopicsByID {
		if v.after.TopicsByID[id] == nil {
			return fmt.Errorf("%w: the truncation would remove the deletion of topic %s, whose partitions may "+
				"already be gone; truncate after that deletion", ErrRefused, t.Name)
		}
	}
	if v.after.NextProducerID > v.before.NextProducerID {
		return fmt.Errorf("%w: the truncation would remove the allocation of producer IDs up to %d, which would then "+
			"be reused; truncate after that allocation", ErrRefused,
			v.after.NextProducerID-1)
	}
	return nil
}

// firstNewPartitionIndex returns the Raft index that created the first partition of now that old does not have.
func firstNewPartitionIndex(old, now *metadata.Topic) uint64 {
	if old == nil {
		return now.Index
	}
	return now.Partitions[len(old.Partitions)].Index
}
