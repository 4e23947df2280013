package broker

import (
	"cmp"
	"context"
	"encoding/base64"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive/trash"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/mirror"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/internal/ident"
)

// This file has the handlers of the operations in operation/undelete.go.

// findHiddenTopic returns the hidden topic with an ID in the form of ident.Base64.
func findHiddenTopic(image *metadata.Image, id string) (*metadata.Topic, error) {
	if raw, err := base64.RawURLEncoding.DecodeString(id); err == nil && len(raw) == 16 {
		if t := image.TopicsByID[[16]byte(raw)]; t != nil && t.Hidden != nil {
			return t, nil
		}
	}
	return nil, node.Errorf(kerr.InvalidRequest, "no hidden topic has the ID %.100q: it has been revealed or purged", id)
}

// previewDeletion says what remains of the topics that an operation affects, in the trash and in the archive.
func (b *Broker) previewDeletion(_ context.Context, d operation.Deletion, _ bool) (operation.DeletionPreview, error) {
	known := []operation.Action{
		operation.Delete, operation.Replace, operation.Purge, operation.Trim, operation.RemoveNode,
	}
	if !slices.Contains(known, d.Action) {
		return nil, node.Errorf(kerr.InvalidRequest, "node %d does not know the action %.100q; upgrade it",
			b.env.NodeID, d.Action)
	}
	image := b.Image()
	topics, trashed := trash.AffectedBy(image, d), 0
	var archived []operation.Archived
	if b.archiver != nil {
		archived = b.archiver.DescribeTopics(topics)
	}
	preview := operation.DeletionPreview{}
	for i, t := range topics {
		r := b.trash.RemainsOf(t, d)
		if d.Action != operation.Trim {
			r.Mirror = mirror.DescribeDeletion(image, t)
		}
		if r.NoArchive = b.archiver == nil; !r.NoArchive {
			r.Archive = &archived[i]
			r.Archive.Undeletable = b.checkUndeletable(t) == nil
		}
		if t.Hidden != nil {
			r.Hidden = &b.describeHidden([]*metadata.Topic{t}).Topics[0]
		} else if r.KeepMS > 0 {
			trashed += len(t.Partitions)
		}
		preview[t.Name] = r
	}
	displaced := trash.DisplacedBy(image, trashed)
	for name, r := range preview {
		if r.Hidden == nil && r.KeepMS > 0 {
			r.Displaces = displaced
			preview[name] = r
		}
	}
	return preview, nil
}

func (b *Broker) listDeleted(ctx context.Context, args operation.Listing, _ bool) (operation.Deleted, error) {
	var all operation.Deleted
	all.HiddenTopics = b.describeHidden(slices.Collect(maps.Values(b.Image().HiddenTopics)))
	var err error
	if args.Groups {
		all.Groups, err = awaitCoordinator(ctx, b.Groups().ListSavedOffsets)
	}
	return all, err
}

// describeHidden describes hidden topics, in the order in which they were hidden.
func (b *Broker) describeHidden(topics []*metadata.Topic) (all operation.HiddenTopics) {
	slices.SortFunc(topics, func(x, y *metadata.Topic) int { return cmp.Compare(x.Hidden.Index, y.Hidden.Index) })
	isRemoved := func(id int32) bool { return b.Image().Brokers[id] == nil }
	for _, t := range topics {
		d := operation.HiddenTopic{
			Name: t.Hidden.Name, ID: ident.Base64(t.ID), Restoring: t.Hidden.Restoring,
			Hidden: time.UnixMilli(t.Hidden.TimeMS).UTC(), Partitions: len(t.Partitions),
		}
		if t.InTrash() {
			d.LeftMS = max(0, t.Hidden.KeepMS-b.trash.AgeMs(t, time.Now()))
		}
		for index, p := range t.Partitions {
			if p.Leader < 0 {
				d.Leaderless++
			}
			if slices.ContainsFunc(p.Replicas, isRemoved) {
				d.Stranded++
			}
			l := b.logs.OpenLog(ident.TopicPartition{TopicID: t.ID, Partition: int32(index)})
			if l == nil || p.Leader != b.env.NodeID {
				continue
			}
			status := l.Status()
			d.Led, d.Bytes = d.Led+1, d.Bytes+status.Size
			if status.LastStable < status.LogEnd {
				d.OpenTransactions++
			}
		}
		all.Topics = append(all.Topics, d)
	}
	return all
}

func (b *Broker) undeleteTopic(ctx context.Context, args operation.Reveal, apply bool) (operation.Revealed, error) {
	t, err := findHiddenTopic(b.Image(), args.ID)
	if err != nil {
		return operation.Revealed{}, err
	}
	if !t.InTrash() {
		return operation.Revealed{}, node.Errorf(kerr.InvalidRequest, "topic %s is being restored, not deleted",
			t.Hidden.Name)
	}
	args.Original = t.Hidden.Name
	return b.revealTopic(ctx, t, args, apply)
}

// revealTopic gives a hidden topic a name.
func (b *Broker) revealTopic(
	ctx context.Context, t *metadata.Topic, args operation.Reveal, apply bool,
) (result operation.Revealed, err error) {
	command := &metapb.RevealTopic{Id: t.ID[:], Name: args.Name}
	replaced, err := checkRevealedName(b.Image(), args.Name, args.Replace)
	if err != nil {
		return result, err
	}
	if replaced != nil {
		keepMs, err := b.checkReplacement(replaced)
		if err != nil {
			return result, err
		}
		command.Replace = &metapb.HideTopic{Id: replaced.ID[:], KeepMs: keepMs}
		result.ReplacedID = ident.Base64(replaced.ID)
	}
	if result.AddedACLs, err = b.protectCopy(ctx, args.Original, args.Name, apply); err != nil || !apply {
		return result, err
	}
	if _, err = b.meta.CommitAndReconcile(ctx, command); err == nil {
		b.env.Logger.Info("topic revealed", "topic", args.Name, "id", args.ID, "replaced_id", result.ReplacedID)
	}
	return result, err
}

// checkReplacement returns how long the trash keeps a topic that is replaced, or an error if it cannot keep it.
func (b *Broker) checkReplacement(t *metadata.Topic) (keepMs int64, err error) {
	r := b.trash.RemainsOf(t, operation.Deletion{Action: operation.Replace})
	if r.KeepMS == 0 {
		return 0, node.Errorf(kerr.PolicyViolation, "%s", operation.NotReplaceable(t.Name, r.Reason))
	}
	return r.KeepMS, nil
}

// checkRevealedName checks that a hidden topic can get a name, and returns the topic that it would replace, or nil.
func checkRevealedName(image *metadata.Image, name string, replace bool) (*metadata.Topic, error) {
	if err := checkReservedName(name); err != nil {
		return nil, err
	}
	if present := image.Topics[name]; present != nil && replace {
		return present, nil
	}
	return nil, checkNewTopicName(image.Topics, name)
}

// purgeTopics permanently deletes the visible and the hidden topics with the given names. It returns the hidden ones.
func (b *Broker) purgeTopics(ctx context.Context, args operation.Topics, apply bool) (operation.HiddenTopics, error) {
	b.deletions.Announce()
	var hidden []*metadata.Topic
	var commands []proto.Message
	for _, t := range trash.AffectedBy(b.Image(), operation.Deletion{Topics: args, Action: operation.Purge}) {
		switch {
		case t.Internal:
			return operation.HiddenTopics{}, node.Errorf(kerr.InvalidTopicException,
				"%s is internal and cannot be deleted", t.ClientName())
		case t.Hidden != nil:
			hidden, commands = append(hidden, t), append(commands, trash.PurgeCommand(t))
		case !b.Config().AllowsTopicDeletion():
			return operation.HiddenTopics{}, node.Errorf(kerr.TopicDeletionDisabled, "topic %s is not in the trash; "+
				"to delete it, remove delete.topic.enable=false from the settings of the nodes, and restart them", t.Name)
		default:
			commands = append(commands, &metapb.DeleteTopic{Id: t.ID[:]})
		}
	}
	result := b.describeHidden(hidden)
	if !apply {
		return result, nil
	}
	if err := node.FirstError(b.meta.CommitAllAndReconcile(ctx, commands)); err != nil {
		return result, err
	}
	b.env.Logger.Info("topics purged", "topics", args.Names)
	return result, nil
}

func (b *Broker) undeleteGroup(
	ctx context.Context, args operation.GroupSelection, apply bool,
) (operation.SavedOffsets, error) {
	return awaitCoordinator(ctx, func(done func(operation.SavedOffsets, group.Code)) {
		b.Groups().UndeleteOffsets(args, apply, done)
	})
}

// awaitCoordinator waits for a call of the group coordinator.
func awaitCoordinator[T any](ctx context.Context, call func(done func(T, group.Code))) (T, error) {
	var result, none T
	codes := make(chan group.Code, 1)
	call(func(r T, code group.Code) {
		result = r
		codes <- code
	})
	select {
	case code := <-codes:
		if code != group.None {
			cause := kerr.TypedErrorForCode(int16(code))
			return none, node.Errorf(cause, "%s", cause.Description)
		}
		return result, nil
	case <-ctx.Done():
		return none, node.Errorf(kerr.RequestTimedOut, "the group coordinator did not respond in time")
	}
}
