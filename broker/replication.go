package broker

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/cluster/replica"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/loglimit"
	"chronik.dev/chronik/internal/vfs"
)

// replication holds the replica manager, and handles the cases in which replication may lose records: blocked replicas,
// unclean elections, and the truncation of a follower.
type replication struct {
	*nodeEnv
	meta      *metaClient
	incidents *incidentLog
	limited   *slog.Logger // for the messages that a failover causes once for each partition

	manager *replica.Manager
}

// newReplication creates the part without a replica manager, which start adds.
func newReplication(p *sharedParts) *replication {
	return &replication{
		nodeEnv:   p.nodeEnv,
		meta:      p.meta,
		incidents: p.incidents,
		limited:   loglimit.New(p.logger, maxRepeatedLines),
	}
}

// start creates the replica manager. It completes the options with the node ID, the logger, and the handlers of losses.
func (r *replication) start(o replica.Options) {
	o.NodeID = r.nodeID
	o.Logger = r.limited
	o.OnLossAccepted = r.handleLossAccepted
	o.SaveTruncated = r.saveTruncatedRecords
	r.manager = replica.NewManager(o)
}

// Manager returns the replica manager. It is nil before start, and on a node without a network.
func (r *replication) Manager() *replica.Manager { return r.manager }

// BlockedReplica is a replica of this node that cannot lead or follow without a risk of losing acknowledged records.
type BlockedReplica struct {
	TopicPartition
	replica.Blocked
	Command string // to run on this node's machine, if an unclean election does not help
}

func (r *replication) blockedReplicas() []BlockedReplica {
	if r.manager == nil {
		return nil
	}
	var all []BlockedReplica
	for _, blocked := range r.manager.Blocked() {
		t := r.meta.Image().VisibleTopic(blocked.ID.TopicID)
		if t == nil {
			continue
		}
		b := BlockedReplica{TopicPartition: TopicPartition{t.Name, blocked.ID.Partition}, Blocked: blocked}
		switch blocked.Obstacle {
		case replica.MissingMarker:
			b.Command = "chronik repair plan --dir " + advice.Quote(r.absoluteDataDir())
		case replica.Failing:
			b.Command = r.doctorCommand()
		}
		all = append(all, b)
	}
	slices.SortFunc(all, func(x, y BlockedReplica) int { return strings.Compare(x.name(), y.name()) })
	return all
}

// acceptLoss is the unclean election of a partition that has a leader: its blocked replicas proceed.
func (r *replication) acceptLoss(ctx context.Context, tp TopicPartition, id ident.TopicPartition) error {
	accepted, err := r.manager.AcceptLoss(ctx, id)
	switch {
	case accepted:
		return nil
	case err != nil:
		return errorf(kerr.RequestTimedOut, "%s: not all replicas could be reached; try again: %v", tp.name(), err)
	}
	return errorf(kerr.ElectionNotNeeded, "%s has a leader", tp.name())
}

// handleLossAccepted is called when an operator overrides a blocked replica of this node. It reports a missing tail.
// The other obstacles are reported when the records are removed, because only then is it known which they are.
func (r *replication) handleLossAccepted(blocked replica.Blocked) {
	t := r.meta.Image().TopicsByID[blocked.ID.TopicID]
	if t != nil && blocked.Obstacle == replica.MissingTail {
		what := fmt.Sprintf("an unknown number of records from offset %d on", blocked.End)
		r.incidents.reportAcceptedLoss(t, blocked.ID.Partition, logstate.OffsetRange{First: blocked.End}, what)
	}
}

// saveTruncatedRecords copies the records that a follower is about to truncate to evidence/, as segment files.
func (r *replication) saveTruncatedRecords(l *partition.Log, t replica.Truncation) error {
	id := l.Identity()
	name := fmt.Sprintf("truncated.%x.epoch-%d", id.ID[:4], l.LeaderEpoch())
	dir := filepath.Join(datadir.EvidenceDir, name, l.Name())
	err := r.copyBatches(l, t.From, t.To, r.dir.Path(dir))
	if !t.Committed && !t.Unclean {
		// This is almost always the unreplicated tail of a former leader, so a failed copy must not keep the replica
		// out of the ISR.
		r.limited.Info("a follower truncates records that its leader does not have", "partition", l.Name(),
			"first_offset", t.From, "last_offset", t.To-1, "kept", dir, "error", err)
		return nil
	}
	// These records may have been acknowledged, so the error keeps the follower from truncating them without a copy.
	if err != nil {
		return err
	}
	message := fmt.Sprintf("partition %s: an unclean election removed offsets %d to %d, which may have been "+
		"acknowledged; a copy is in %s", l.Name(), t.From, t.To-1, dir)
	r.logger.Error(message)
	r.incidents.append(datadir.Incident{
		Class: datadir.Truncated, Topic: id.Topic, TopicID: fmt.Sprintf("%x", id.ID), Partition: id.Partition,
		FirstOffset: t.From, LastOffset: t.To - 1, Reason: name, Evidence: dir, Message: message,
		Next: "chronik wal dump --records " + advice.Quote(filepath.Join(r.absoluteDataDir(), dir)),
	})
	return nil
}

// evidenceSegmentBytes limits the size of one file of copyBatches, and so the memory that it needs.
const evidenceSegmentBytes = 16 << 20

// copyBatches writes the offsets [from, to) of a log into a directory and fsyncs them.
func (r *replication) copyBatches(l *partition.Log, from, to int64, dir string) error {
	if err := vfs.MkdirAll(r.fs, dir); err != nil {
		return err
	}
	for from < to {
		excerpt, err := l.ReadExcerpt(from, evidenceSegmentBytes)
		if err != nil || len(excerpt.Batches) == 0 {
			return err
		}
		first, err := batch.Parse(excerpt.Batches)
		if err != nil {
			return err
		}
		path := filepath.Join(dir, segment.Log.Name(first.BaseOffset))
		if err := vfs.WriteFile(r.fs, path, excerpt.Batches); err != nil {
			return err
		}
		from = excerpt.End
	}
	return nil
}
