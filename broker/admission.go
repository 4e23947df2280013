package broker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/tick"
)

// This file carries out the verdicts of startup.Decide that depend on the archive.

// rollbackPause is the time between two attempts to ask the store, and between two looks of a node that waits.
const rollbackPause = time.Second

// checkArchiveUnused keeps an empty node from bootstrapping a cluster on the archive of another one. If the store shows
// that archive only later, the new cluster leaves it alone.
func (b *Broker) checkArchiveUnused(ctx context.Context) error {
	if b.archiveQuery == nil {
		return nil
	}
	for began := time.Now(); ; {
		listing := b.archiveQuery.awaitListing(ctx)
		e := startup.Evidence{Waited: time.Since(began)}
		if listing.err != nil {
			e.Archive = startup.Silent
		} else if listing.newest != "" {
			e.Archive = startup.Foreign
		}
		switch v := startup.Decide(e); {
		case v.Has(startup.UsedArchive):
			return node.PermanentErrorf("%s is empty, but chronik.archive.url %s holds the archive of another "+
				"cluster: check that the data directory is mounted; to restore that cluster, add --restore with this "+
				"URL and --continue-archive; to create a new one, give it a URL of its own", b.env.Dir.Path(),
				b.env.Static.ArchiveURL())
		case v.Result == startup.Hold:
			b.env.Logger.Warn("the node creates a new cluster, and cannot tell whether its store has the archive of an "+
				"earlier one", "cause", listing.err, "next", "if the node has had data, stop it, and mount its volume")
			return nil
		case v.Result == startup.Serve:
			return nil
		case !tick.Sleep(ctx, rollbackPause):
			return fmt.Errorf("check that the archive is unused: %w", errors.Join(listing.err, ctx.Err()))
		}
	}
}

// awaitAdmission returns when the archive has no objection to the registration of this node.
func (b *Broker) awaitAdmission(ctx context.Context) error {
	q := b.archiveQuery
	if q == nil && b.Image().Archive.Head == "" {
		return nil
	}
	if q != nil {
		defer q.cancel()
		defer q.isAwaited.Store(false)
	}
	defer b.env.EndWait()
	joinsCopy := false // a node that has given this sign does not withdraw it by being silent
	for began := time.Now(); ; {
		found, err := b.askArchive(ctx, comparisonTimeout+time.Since(began))
		if err != nil {
			return err
		}
		e := startup.Evidence{Directory: b.home.Move, Archive: found.state, Waited: time.Since(began)}
		if found.state != startup.Agrees {
			e.JoinsCopy = joinsCopy
			b.addOtherNodes(ctx, &e)
			joinsCopy = e.JoinsCopy
		}
		v := startup.Decide(e)
		if err := b.markArchiveBy(ctx, v, found); err != nil {
			return err
		}
		switch {
		case v.Has(startup.LaterArchive):
			b.reportLaterArchive()
		case v.Has(startup.UnprovenCopy):
			b.reportUnprovenCopy(found.detail)
		case v.Has(startup.SlowStore):
			// This wait ends by itself, so it needs no advice.
		default:
			b.admit(v, found)
			return nil
		}
		if !tick.Sleep(ctx, rollbackPause) {
			return fmt.Errorf("compare the node with its archive: %s: %w", found.detail, ctx.Err())
		}
	}
}

// markArchiveBy commits what a verdict means for the other nodes and for later startups.
func (b *Broker) markArchiveBy(ctx context.Context, v startup.Verdict, found archiveFinding) error {
	mark, isMarked := "", b.Image().Archive.IsRolledBack()
	switch {
	case v.Has(startup.LaterArchive) && !isMarked:
		// The mark holds back the nodes that cannot reach the store, and all nodes after a restart.
		mark = metadata.RolledBackMark
	case v.Result == startup.Wait:
		return nil
	case v.Has(startup.Uncompared), found.state == startup.HasLaterMetadata && isMarked:
		// The mark must precede the first record. A later startup would otherwise take the archive for the continuation
		// of these logs, and a recovery would append its records to them.
		mark = metadata.DepartedMark
	default:
		return nil
	}
	_, err := b.meta.Commit(ctx, &metapb.BeginArchiveWriter{Writer: mark, NodeId: b.Image().Archive.WriterNode})
	if err != nil {
		return fmt.Errorf("record the comparison with the archive: %w", errors.Join(err, ctx.Err()))
	}
	return nil
}

// admit does what must precede the registration.
func (b *Broker) admit(v startup.Verdict, found archiveFinding) {
	switch {
	case v.Has(startup.Uncompared) && found.state == startup.Silent:
		b.env.Logger.Warn("the node serves without its archive; the backup continues when it has been compared with "+
			"the cluster", "cause", found.detail, "next", condition.ArchiveStatusStep.Line())
	case !v.Has(startup.LaterLogs):
		// Nothing shows a rollback, or another node serves already.
	case len(b.Image().Brokers) > 1:
		// A short log proves nothing about the other nodes, so a member continues as if one of them had noticed it.
		b.guard.MarkRollbackByArchive(found.detail)
		b.markPossibleLosses()
	default:
		// All logs share the WAL, so any of them may lack records that were not archived yet.
		b.replication.Marks.MarkRolledBack()
		b.incidents.ReportStateLoss(datadir.WALDir, "", "the logs were restored to an older state; the partitions "+
			"wait for "+condition.RecoverCommand.Quoted(), errors.New(found.detail))
	}
	if b.archiveQuery != nil {
		b.confirmPlace()
	}
}

func (b *Broker) reportLaterArchive() {
	cause, next := laterArchive, condition.RecoverStep.Line()
	if b.home.Move.MayBeCopy() {
		cause += "; the data directory " + b.home.DescribeMove() + ", so its original may still write to that archive"
	}
	b.incidents.WarnOnce("the node serves no clients, because it would reuse offsets", cause, next)
	b.env.ReportWait("a recovery: "+cause, next)
	if b.archiveQuery != nil {
		b.archiveQuery.isAwaited.Store(false)
	}
}

func (b *Broker) reportUnprovenCopy(cause string) {
	move := "of another node was copied, restored or moved"
	if b.home.Move.MayBeOutdated() {
		move = b.home.DescribeMove()
	}
	cause = fmt.Sprintf("the data directory %s, and only the archive can show whether it is up to date: %s", move, cause)
	next := condition.UnreadArchiveStep.String()
	b.archiveQuery.isAwaited.Store(true)
	b.incidents.WarnOnce("the node waits for its archive, and serves no clients", cause, next)
	b.env.ReportWait(stats.ArchiveWait+cause, next)
}

// AwaitsArchive reports whether the startup waits because it cannot compare a copied directory with the archive.
func (b *Broker) AwaitsArchive() bool {
	return b.archiveQuery != nil && b.archiveQuery.isAwaited.Load()
}

// awaitCurrentMetadata waits until this node has applied what the cluster has committed. Without a quorum the node
// could not register either.
func (b *Broker) awaitCurrentMetadata(ctx context.Context) error {
	for b.env.IsClustered() {
		_, err := b.meta.Raft().ReadIndex(ctx)
		if err == nil {
			break
		}
		if !tick.Sleep(ctx, rollbackPause) {
			return fmt.Errorf("read the metadata of the cluster: %w", errors.Join(err, ctx.Err()))
		}
	}
	return nil
}

// addOtherNodes adds what the other nodes of the cluster say about their startup to the evidence.
func (b *Broker) addOtherNodes(ctx context.Context, e *startup.Evidence) {
	if !b.env.IsClustered() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rollbackPause/2)
	defer cancel()
	addresses := slices.Collect(maps.Values(b.env.OtherNodes(b.Image())))
	for _, other := range b.env.QueryIdentities(ctx, addresses, b.env.PeerServer.TLS) {
		if other.Err != nil || other.ClusterID != b.ClusterID() || other.Cluster == nil {
			continue
		}
		e.IsClusterServing = e.IsClusterServing || other.Cluster.IsReady
		e.JoinsCopy = e.JoinsCopy || (other.Cluster.MayBeOutdated && !b.home.IsRecorded())
	}
}
