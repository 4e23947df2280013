package broker

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/archive/trash"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// This file has the handlers of the operations in operation/topic_restore.go. The restorer fills the hidden topics.

func (b *Broker) restoreTopic(
	ctx context.Context, args operation.TopicRestore, apply bool,
) (result operation.RestorePlan, err error) {
	replaced, err := checkRevealedName(b.Image(), args.Name, args.Replace)
	if err != nil {
		return result, err
	} else if replaced != nil {
		if _, err := b.checkReplacement(replaced); err != nil {
			return result, err
		}
		result.ReplacedID = ident.Base64(replaced.ID)
	}
	plan, err := b.planTopicRestore(ctx, args, apply)
	if err != nil {
		return result, err
	}
	source, image := plan.Topics[0], b.Image()
	for _, p := range source.Partitions {
		p.UsedEnd = max(p.End, plan.UsedEnd(p.ID(), args.Name))
		if args.ToDisks {
			result.Ends = append(result.Ends, p.End)
		}
	}
	result.Point, result.Bytes = plan.Point, plan.Bytes
	result.Description = append(plan.Describe(), source.Cautions()...)
	settings := b.Config()
	if inherited := plan.InheritedSettings(source, settings); len(inherited) > 0 {
		result.Description = append(result.Description, "the topic had other defaults than this cluster has, and gets "+
			"them as its own settings: "+restore.FormatSettings(inherited))
	}
	if result.Carry, err = b.planCarry(ctx, args, plan); err != nil {
		return result, topicRestoreError(fmt.Errorf("cannot read the positions of groups: %w; --as without --groups "+
			"restores only the records", err))
	}
	if args.Groups {
		result.Offsets = slices.DeleteFunc(slices.Clone(result.Carry.Archived), func(o operation.GroupOffset) bool {
			return o.Share
		})
	}
	id := restoredTopicID(plan, args.ToDisks)
	for _, t := range restoringTopics(image, args.Name) {
		if !bytes.Equal(t.ID[8:], id[8:]) || (t.Feed != nil && t.Feed.Failure != "") {
			return result, node.Errorf(kerr.PolicyViolation, "another restore to the name %s has not finished; repeat its "+
				"command with the same point, or discard it with %s",
				args.Name, advice.Command("topic restore", args.Name).Switch("--cancel", "--apply").Quoted())
		}
		result.ID, result.Replicas = ident.Base64(t.ID), len(t.Partitions[0].Replicas)
	}
	var assignment [][]int32
	if result.ID == "" {
		if assignment, err = b.placeRestoredTopic(source, args.Name, &result); err != nil {
			return result, err
		}
	}
	// The hidden topic does not record the original's name, so the ACLs are added now. FinishRestore checks them again.
	result.AddedACLs, err = b.protectCopy(ctx, args.Topic, args.Name, apply)
	if err != nil || !apply || result.ID != "" {
		return result, err
	}
	command := plan.CreateTopic(source, id, assignment, settings)
	command.Name, command.Hidden, result.ID = args.Name, true, ident.Base64(id)
	if _, err = b.meta.CommitAndReconcile(ctx, command); err == nil {
		b.env.Logger.Info("the restore of a topic begins", "topic", args.Topic, "as", args.Name, "point", plan.Point)
	}
	return result, err
}

// placeRestoredTopic assigns the replicas of a topic that is about to be restored, and describes them in result. Like a
// new topic it gets replicas on nodes that are down if the others are too few, so that it keeps its replication factor.
func (b *Broker) placeRestoredTopic(t *restore.Topic, name string, result *operation.RestorePlan) ([][]int32, error) {
	image := b.Image()
	nodes := slices.DeleteFunc(slices.Collect(maps.Keys(image.Brokers)), image.IsCordoned)
	wanted := b.meta.RestoredReplicationFactor(image, name, t.Replicas, t.IsSingleIntended)
	result.Replicas = min(wanted, max(len(nodes), 1))
	assignment, err := metadata.PlaceReplicas(image, len(t.Partitions), result.Replicas)
	if err != nil {
		return nil, node.Errorf(kerr.InvalidReplicationFactor, "%v", err)
	}
	if result.Replicas < t.Replicas {
		result.Description = append(result.Description, fmt.Sprintf("the topic had %d replicas, but only %s can take "+
			"one; when there are more nodes, run: %s", t.Replicas, humanize.Count(len(nodes), "node"),
			advice.Command("topic alter", name).Flag("--replicas", t.Replicas)))
	}
	result.NodeBytes = map[int32]int64{}
	var down []int32
	fewestLive := result.Replicas
	for i, replicas := range assignment {
		live := 0
		for _, node := range replicas {
			result.NodeBytes[node] += t.Partitions[i].Bytes
			if !image.Brokers[node].Fenced {
				live++
			} else if !slices.Contains(down, node) {
				down = append(down, node)
			}
		}
		fewestLive = min(fewestLive, live)
	}
	slices.Sort(down)
	// The takeover waits for as many filled replicas as a producer would need.
	needed := metadata.RequiredISR(int(b.Config().Topic(t.Settings()).MinInsyncReplicas), result.Replicas)
	if fewestLive < needed {
		return nil, node.Errorf(kerr.PolicyViolation, "the topic needs %d live replicas (min.insync.replicas) and would "+
			"have %d; start the nodes %v, or remove those that are lost with %s", needed,
			fewestLive, down, advice.Command("cluster remove-node").Quoted())
	}
	for _, node := range down {
		result.Description = append(result.Description, fmt.Sprintf("node %d is down, so its disk space is unknown; "+
			"it copies its replicas (%s) when it is back", node, humanize.Size(result.NodeBytes[node])))
	}
	return assignment, nil
}

// planTopicRestore reads the plan from the archive. A client can name only archives that the node's settings list, so
// that it cannot make the node read other directories or contact other hosts.
func (b *Broker) planTopicRestore(ctx context.Context, args operation.TopicRestore, apply bool) (*restore.Plan, error) {
	own := b.env.Static.ArchiveURL()
	url := cmp.Or(args.From, own)
	switch {
	case url == "":
		return nil, node.Errorf(kerr.PolicyViolation, "node %d has no archive (chronik.archive.url); --from names one of "+
			"those in chronik.archive.sources", b.env.NodeID)
	case url != own && !slices.Contains(b.env.Static.ArchiveSources(), url):
		return nil, node.Errorf(kerr.PolicyViolation, "%.200q is not in chronik.archive.sources of node %d; add it to the "+
			"settings of every node and restart them", url, b.env.NodeID)
	}
	when, err := restore.ParseWhen(args.At)
	if err != nil {
		return nil, node.Errorf(kerr.InvalidRequest, "%v", err)
	}
	s, err := b.restorer.OpenStore(url, true, restorer.PrepareRetry)
	if err != nil {
		return nil, topicRestoreError(err)
	}
	request := restore.Request{
		URL: url, When: when, Topics: []string{args.Topic}, AcceptLoss: max(args.AcceptLoss, 0), Now: time.Now(),
		IsPreview: !apply,
	}
	if !args.ToDisks {
		request.PlaceHistory = b.restorer.PlaceTopicHistory
	}
	if url == own && b.archiver != nil && when.Point == 0 {
		request.CurrentAt, request.Behind = b.archiver.CatchUp(ctx, cmp.Or(when.Time, request.Now))
	}
	plan, err := restore.Prepare(ctx, s, request)
	if err != nil {
		return nil, topicRestoreError(fmt.Errorf("%w%s", err, b.restorer.CheckAfterDamage(ctx, url, err)))
	}
	return plan, nil
}

// topicRestoreError gives an error of package restore a Kafka error code.
func topicRestoreError(err error) error {
	code := kerr.UnknownServerError
	switch _, rejected := errors.AsType[*restore.RejectedError](err); {
	case rejected:
		code = kerr.PolicyViolation
	case errors.Is(err, archive.ErrNoPoint), errors.Is(err, archive.ErrNoArchive):
		code = kerr.ResourceNotFound
	case errors.Is(err, context.DeadlineExceeded):
		code = kerr.RequestTimedOut
	}
	return node.Errorf(code, "%v", err)
}

// restoredTopicID returns a new topic ID whose second half is a hash of what the plan restores. By that a repeated
// command recognizes its hidden topic, also after the takeover has removed the source from the metadata.
func restoredTopicID(plan *restore.Plan, toDisks bool) [16]byte {
	s, id := plan.Source, newTopicID()
	sum := sha256.Sum256(fmt.Append(nil, plan.Topics[0].ID, s.Point, s.PointTimeMS, s.CutTopic, s.CutPartition,
		s.CutOffset))
	if toDisks {
		sum = sha256.Sum256(sum[:])
	}
	copy(id[8:], sum[:])
	return id
}

// restoringTopics returns the hidden topics that are being restored to one of the given names.
func restoringTopics(image *metadata.Image, names ...string) []*metadata.Topic {
	return slices.DeleteFunc(slices.Collect(maps.Values(image.HiddenTopics)), func(t *metadata.Topic) bool {
		return t.InTrash() || !slices.Contains(names, t.Hidden.Name)
	})
}

func (b *Broker) restoreStatus(_ context.Context, args operation.Reveal, _ bool) (operation.FillProgress, error) {
	image := b.Image()
	t, err := findHiddenTopic(image, args.ID)
	if err != nil || t.Feed == nil {
		return operation.FillProgress{Ready: true}, err
	}
	if trash.HasLostPartition(image, t) {
		return operation.FillProgress{Failure: trash.LostPartitionReason}, nil
	}
	own := b.restorer.ProgressOf(t.Feed.Source)
	waitingFor := restorer.UnfilledNodes(image, t)
	if copier := restorer.HistoryCopier(image, t); copier >= 0 && len(waitingFor) == 0 {
		waitingFor = []int32{copier}
	}
	return operation.FillProgress{
		Failure: t.Feed.Failure, WaitingFor: waitingFor, Done: own.Done, Total: own.Total,
	}, nil
}

func (b *Broker) finishRestore(ctx context.Context, args operation.Reveal, apply bool) (operation.Revealed, error) {
	t, err := findHiddenTopic(b.Image(), args.ID)
	if err != nil {
		return operation.Revealed{}, err
	}
	return b.revealTopic(ctx, t, args, apply)
}

func (b *Broker) cancelRestore(ctx context.Context, args operation.Topics, apply bool) (operation.HiddenTopics, error) {
	topics := restoringTopics(b.Image(), args.Names...)
	result := b.describeHidden(topics)
	if !apply {
		return result, nil
	}
	var commands []proto.Message
	for _, t := range topics {
		commands = append(commands, trash.PurgeCommand(t))
	}
	return result, node.FirstError(b.meta.CommitAllAndReconcile(ctx, commands))
}
