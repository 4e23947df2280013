package mirror

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/metadata"
)

// A share group is copied and moves like a consumer group, with its start offsets in place of committed offsets.
// Kafka's protocol does not give clients the rest of its state.

// shareGroupLimits says what share groups lose. The argument names them.
const shareGroupLimits = "only the start offsets of share groups carry over, and a revert does not return them; " +
	"records that were finished after a start offset are delivered again: %s"

// addStartOffsets adds the start offsets of the snapshot's share groups on the source to fetched.
func (c *offsetCopier) addStartOffsets(
	ctx context.Context, image *metadata.Image, s *snapshot, fetched map[string]groupOffsets,
) (asked bool) {
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	for name, g := range s.groups {
		if g.isShare && (g.hasMembers || !image.Link.HasMoved(name)) {
			req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: name})
			fetched[name] = groupOffsets{err: errors.New("the source does not report its start offsets")}
		}
	}
	if len(req.Groups) == 0 {
		return false
	}
	for _, shard := range c.source.admin().RequestSharded(ctx, req) {
		if shard.Err != nil {
			continue
		}
		for _, g := range shard.Resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups {
			fetched[g.GroupID] = parseStartOffsets(&g)
		}
	}
	return true
}

func parseStartOffsets(g *kmsg.DescribeShareGroupOffsetsResponseGroup) (result groupOffsets) {
	if g.ErrorCode != kerr.GroupIDNotFound.Code {
		result.err = codeError(g.ErrorCode, "Describe on the group")
	}
	for _, t := range g.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != 0 {
				result.err = cmp.Or(result.err, codeError(p.ErrorCode, "Describe on topic "+t.Topic))
			} else if p.StartOffset >= 0 {
				result.offsets = append(result.offsets, group.SavedOffset{
					Partition: group.Partition{Topic: t.Topic, Index: p.Partition},
					Offset:    group.Offset{Offset: p.StartOffset, LeaderEpoch: -1},
				})
			}
		}
	}
	return result
}

// copyGroup stores the offsets of a group of any type. See coordinator.Coordinator.CopyOffsets.
func (c *offsetCopier) copyGroup(name string, g *groupSnapshot, hasMoved func() bool, done func(group.Code)) {
	groups, image := c.opts.Coordinators.Groups(), c.Meta.Image()
	switch states := image.Topics[metadata.ShareStateTopic]; {
	case !g.isShare:
		groups.CopyOffsets(name, g.offsets, hasMoved, done)
	case image.Features[metadata.ShareVersion] == 0 || (states != nil && !states.Internal):
		done(group.Code(kerr.UnsupportedVersion.Code))
	default:
		groups.CopyStartOffsets(name, g.offsets, hasMoved, done)
	}
}
