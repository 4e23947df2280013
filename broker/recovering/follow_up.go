package recovering

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/followup"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/ident"
)

// ReadFollowUp returns the follow-up in the data directory, or nil.
func (pt *Participant) ReadFollowUp() *followup.Work {
	return followup.File{FS: pt.parts.Env.FS, Dir: pt.parts.Env.Dir.Path()}.Read()
}

func (pt *Participant) readPromises() []inventory.Promise {
	if w := pt.ReadFollowUp(); w != nil {
		return w.Partitions
	}
	return nil
}

// LoadFollowUp reads the follow-up of a recovery from the data directory, or notices that it has ended.
func (pt *Participant) LoadFollowUp() {
	w := cmp.Or(pt.ReadFollowUp(), &followup.Work{})
	pt.opts.Leaders.SetPromises(w.IndexPromises(), w.Nodes)
	pt.opts.Resyncer.SetPromises(w.Partitions)
	pt.outcomes.SetClaims(w.Claims)
	pt.scrubbed.Clear()
}

// LacksPromisedRecords reports whether a replica of this node is offline, or shorter than a plan has counted.
func (pt *Participant) LacksPromisedRecords(w *followup.Work) bool {
	return slices.ContainsFunc(w.Partitions, func(p inventory.Promise) bool {
		_, isOffline := pt.parts.Logs.OfflineEntry(p.ID())
		l := pt.parts.Logs.OpenLog(p.ID())
		return isOffline || (l != nil && l.LogEnd() < p.KeptEnd)
	})
}

// ElectAsPromised runs unclean elections. It elects the node whose old files have a partition, where the follow-up
// names one. Its caller sees the results in the state of the nodes.
func (pt *Participant) ElectAsPromised(ctx context.Context, list []ident.PartitionName) {
	command := &metapb.ElectLeaders{MinIsr: pt.parts.Meta.DefaultMinISR()}
	for _, promise := range pt.readPromises() {
		id := promise.ID()
		t, p := node.PartitionByID(pt.parts.Meta.Image(), id)
		if promise.SetAsideOn == nil || p == nil || p.Leader >= 0 {
			continue
		}
		i := slices.Index(list, ident.PartitionName{Topic: t.Name, Partition: id.Partition})
		if i < 0 {
			continue
		}
		list = slices.Concat(list[:i], list[i+1:])
		command.Partitions = append(command.Partitions, &metapb.Election{
			TopicId: id.TopicID[:], Partition: uint32(id.Partition), NodeId: *promise.SetAsideOn, Unclean: true,
		})
	}
	if len(command.Partitions) > 0 {
		_, _ = pt.parts.Meta.Commit(ctx, command)
	}
	pt.opts.ElectForRecovery(ctx, list)
}

// FollowUp does this node's part of a follow-up. The caller repeats it until nothing remains on any node.
func (pt *Participant) FollowUp(ctx context.Context, w *followup.Work) (rest followup.Remainder) {
	for i := range w.Partitions {
		p := &w.Partitions[i]
		if p.HasHoles && pt.isRepairing(ctx, p.ID()) {
			rest.Repairing = append(rest.Repairing, p.PartitionName)
			continue
		}
		l, isLed := pt.findLedLog(p.ID())
		if !isLed || p.UsedEnd <= p.KeptEnd || !l.Config().SkipsLostOffsets() {
			continue
		}
		// The next leader would have to skip the offsets again, unless the skip is committed.
		if pt.opts.Leaders.SkipTo(l, p.UsedEnd) != nil || l.HighWatermark() < p.UsedEnd {
			rest.Other = "skipping the used offsets of " + p.String()
		}
	}
	if len(w.Partitions) > 0 && !pt.opts.Txns.AbortOrphanTransactions() {
		rest.Other = "the abort of hanging transactions"
	}
	if len(w.Partitions) > 0 && !pt.restoreShareStates(ctx) {
		rest.Other = "the state of share groups"
	}
	if w.ArchiveManifest > 0 && len(rest.Repairing) == 0 {
		if err := pt.continueArchive(ctx, w.ArchiveManifest); err != nil {
			rest.Other = "continuing the backup: " + err.Error()
		}
	}
	return rest
}

// isRepairing reports whether a replica is damaged. It scrubs the replica once, so that the resync need not wait for
// the scrubber to reach it.
func (pt *Participant) isRepairing(ctx context.Context, id ident.TopicPartition) bool {
	_, p := node.PartitionByID(pt.parts.Meta.Image(), id)
	if p == nil {
		return false
	}
	l := pt.parts.Logs.OpenLog(id)
	if _, isOffline := pt.parts.Logs.OfflineEntry(id); isOffline || l == nil {
		return isOffline
	}
	if _, isScrubbed := pt.scrubbed.Load(id); !isScrubbed {
		_, err := l.Scrub(func(int) error { return ctx.Err() })
		if ctx.Err() != nil {
			return true
		}
		if _, isCorrupt := errors.AsType[*segment.Error](err); isCorrupt {
			pt.parts.Logs.MarkDamaged(l, err)
		}
		pt.scrubbed.Store(id, true)
	}
	return hasDamage(l)
}

// restoreShareStates lets the share groups of this node begin again at the start of each partition whose state they
// have lost. It reports whether all of them have their states.
func (pt *Participant) restoreShareStates(ctx context.Context) bool {
	listed := make(chan *kmsg.ListGroupsResponse, 1)
	groups := pt.opts.Coordinators.Groups()
	groups.ListGroups(&kmsg.ListGroupsRequest{Version: 5, TypesFilter: []string{"share"}},
		func(r *kmsg.ListGroupsResponse) { listed <- r })
	response := <-listed
	isComplete := response.ErrorCode == 0
	var queries, creations []share.Request
	for _, g := range response.Groups {
		done := make(chan group.Code, 1)
		groups.ListInitializedShares(g.Group, func(partitions []ident.TopicPartition, code group.Code) {
			for _, id := range partitions {
				key := share.Key{Group: g.Group, TopicPartition: id}
				if _, p := node.PartitionByID(pt.parts.Meta.Image(), id); p != nil {
					queries = append(queries, share.Request{Operation: share.Describe, Key: key})
				}
			}
			done <- code
		})
		if <-done != group.None {
			isComplete = false
		}
	}
	ctx, cancel := context.WithTimeout(ctx, followUpTimeout)
	defer cancel()
	states, codes := pt.opts.Shares.CallAllWithin(ctx, queries)
	for i, query := range queries {
		if codes[i] != group.None {
			isComplete = false
		} else if states[i].IsMissing() {
			creations = append(creations, share.Request{Operation: share.Create, Key: query.Key})
		}
	}
	_, codes = pt.opts.Shares.CallAllWithin(ctx, creations)
	return isComplete && !slices.ContainsFunc(codes, func(c group.Code) bool { return c != group.None })
}

// followUpTimeout limits one attempt to reach a coordinator or the archive's writer.
const followUpTimeout = 10 * time.Second

// continueArchive has the active controller take over the cluster's own archive, whose newest manifests the recovered
// metadata does not know. If a manifest has followed the one that the plan has read, a copy of this cluster is writing,
// and an operator must decide.
func (pt *Participant) continueArchive(ctx context.Context, manifest uint64) error {
	switch controller := pt.parts.Meta.Controller(); {
	case pt.opts.Archiver == nil:
		return nil
	case controller < 0:
		return errors.New("the cluster has no active controller")
	case controller != pt.parts.Env.NodeID:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, followUpTimeout)
	defer cancel()
	state, err := pt.opts.Archiver.TakeOver(ctx, false, archiver.KeepLostHistory)
	// An idle original writes no manifest for a minute, so only an operator can say that a copy has replaced it.
	isOwn := state.GetClusterId() == pt.parts.Env.ClusterID() && !state.GetMayBeCopy()
	if err == nil && state.GetNeeded() && isOwn && state.GetManifest() == manifest {
		_, err = pt.opts.Archiver.TakeOver(ctx, true, archiver.KeepLostHistory)
	}
	return err
}
