package metadata

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/metadata/metapb"
)

// newMirrorCommand is newCommand for the commands of the link.
func newMirrorCommand(body proto.Message) (*metapb.Command, error) {
	c := &metapb.Command{Format: metapb.MirrorFormat}
	switch b := body.(type) {
	case *metapb.SetMirror:
		c.Body = &metapb.Command_SetMirror{SetMirror: b}
	case *metapb.StopMirror:
		c.Body = &metapb.Command_StopMirror{StopMirror: b}
	case *metapb.SwitchMirror:
		c.Body = &metapb.Command_SwitchMirror{SwitchMirror: b}
	case *metapb.RaiseMirrorEpoch:
		c.Body = &metapb.Command_RaiseMirrorEpoch{RaiseMirrorEpoch: b}
	case *metapb.StopMirrorPartitions:
		c.Body = &metapb.Command_StopMirrorPartitions{StopMirrorPartitions: b}
	case *metapb.MoveGroups:
		c.Body = &metapb.Command_MoveGroups{MoveGroups: b}
	case *metapb.CopyAccess:
		c.Body = &metapb.Command_CopyAccess{CopyAccess: b}
	default:
		return nil, fmt.Errorf("encode metadata command: %T is not a command", body)
	}
	return c, nil
}

// Settings returns the command that gives a link the settings of this one.
func (l *Link) Settings() *metapb.SetMirror {
	return &metapb.SetMirror{
		Source: l.Source, SourceClusterId: l.SourceClusterID, Topics: l.Topics.Text, Groups: l.Groups.Text,
		ForwardWrites: l.ForwardWrites, Rate: l.Rate,
	}
}

// setSettings is the inverse of Settings. It reports whether the patterns are valid.
func (l *Link) setSettings(c *metapb.SetMirror) bool {
	var topicsErr, groupsErr error
	l.Source, l.SourceClusterID = c.GetSource(), c.GetSourceClusterId()
	l.ForwardWrites, l.Rate = c.GetForwardWrites(), c.GetRate()
	l.Topics, topicsErr = ParseNamePattern(c.GetTopics())
	l.Groups, groupsErr = ParseNamePattern(c.GetGroups())
	return topicsErr == nil && groupsErr == nil
}

func encodeLink(l *Link) *metapb.Link {
	if l == nil {
		return nil
	}
	p := &metapb.Link{
		Settings: l.Settings(), BeganMs: l.BeganMS, Stopped: l.Stopped, Promoted: l.Promoted, Complete: l.Complete,
		MovedGroups: l.MovedGroups, Acls: EncodeACLs(l.ACLs.All()),
	}
	for _, entity := range slices.SortedFunc(maps.Keys(l.Quotas), CompareQuotas) {
		p.Quotas = append(p.Quotas, entity.Encode())
	}
	return p
}

// decodeLink ignores invalid values, which Restore detects by encoding the state again.
func decodeLink(p *metapb.Link) *Link {
	if p == nil {
		return nil
	}
	l := &Link{
		BeganMS: p.BeganMs, Stopped: p.Stopped, Promoted: p.Promoted, Complete: p.Complete,
		MovedGroups: slices.Sorted(slices.Values(p.MovedGroups)),
		ACLs:        acl.NewList(decodeACLs(p.Acls)), Quotas: map[QuotaEntity]bool{},
	}
	l.setSettings(p.Settings)
	for _, q := range p.Quotas {
		entity, _ := decodeEntity(q)
		l.Quotas[entity] = true
	}
	return l
}

func encodeTopicMirror(m *TopicMirror) *metapb.TopicMirror {
	if m == nil {
		return nil
	}
	p := &metapb.TopicMirror{
		State: uint32(m.State), Index: m.Index, BeganMs: m.BeganMS, WriteBackUntilMs: m.WriteBackUntilMS,
	}
	for _, index := range slices.Sorted(maps.Keys(m.Stops)) {
		p.Stops = append(p.Stops, m.Stops[index].Encode(index))
	}
	return p
}

// Encode returns the protobuf form of the stop of a partition.
func (s MirrorStop) Encode(partition int32) *metapb.MirrorStop {
	return &metapb.MirrorStop{Partition: uint32(partition), Cause: uint32(s.Cause), Reason: s.Reason}
}

func decodeTopicMirror(p *metapb.TopicMirror) *TopicMirror {
	if p == nil {
		return nil
	}
	m := &TopicMirror{
		State: MirrorState(p.State), Index: p.Index, BeganMS: p.BeganMs, WriteBackUntilMS: p.WriteBackUntilMs,
		Stops: map[int32]MirrorStop{},
	}
	for _, s := range p.Stops {
		m.Stops[int32(s.Partition)] = MirrorStop{StopCause(s.Cause), s.Reason}
	}
	return m
}
