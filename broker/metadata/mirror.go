package metadata

import (
	"cmp"
	"maps"
	"math"
	"regexp"
	"slices"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/metadata/metapb"
)

// Link is the cluster's link to the one that it mirrors. The methods accept a nil Link, which means that there is none.
type Link struct {
	Source          string // bootstrap addresses, separated by commas
	SourceClusterID string
	Topics, Groups  NamePattern
	ForwardWrites   bool
	Rate            int64 // bytes per second for the whole cluster, or 0
	BeganMS         int64 // when it was last started or changed
	// Stopped means that the link does nothing. It stays in the metadata for as long as it has read-only topics.
	Stopped  bool
	Promoted bool // some topic has been promoted
	Complete bool // a promotion has left no topic that is mirroring
	// MovedGroups are the groups that commit their offsets in this cluster, sorted.
	MovedGroups []string
	// ACLs and Quotas are those that the link has created, and may therefore remove.
	ACLs   *acl.List
	Quotas map[QuotaEntity]bool
}

// IsRunning reports whether there is a link that has not been stopped.
func (l *Link) IsRunning() bool { return l != nil && !l.Stopped }

// CopiesTopic reports whether the link would copy a new topic of the source that has this name.
func (l *Link) CopiesTopic(name string) bool {
	return l.IsRunning() && !l.Complete && l.Topics.Matches(name)
}

// HasMoved reports whether a group is among MovedGroups.
func (l *Link) HasMoved(group string) bool {
	if l == nil {
		return false
	}
	_, found := slices.BinarySearch(l.MovedGroups, group)
	return found
}

// NamePattern is a regular expression that must match a whole name. The zero value matches all names.
type NamePattern struct {
	Text     string
	compiled *regexp.Regexp
}

// ParseNamePattern compiles a NamePattern.
func ParseNamePattern(text string) (NamePattern, error) {
	if text == "" {
		return NamePattern{}, nil
	}
	// The text is compiled by itself first, so that an error quotes it as it was given.
	if _, err := regexp.Compile(text); err != nil {
		return NamePattern{}, err
	}
	compiled, err := regexp.Compile("^(?:" + text + ")$")
	return NamePattern{text, compiled}, err
}

// Matches reports whether the pattern matches a name.
func (p NamePattern) Matches(name string) bool {
	return p.compiled == nil || p.compiled.MatchString(name)
}

// MirrorState is the relation of a topic to the source of the link. The values are stored.
type MirrorState uint32

// The states.
const (
	Mirroring   MirrorState = 1 // the leaders fetch from the source
	Holding     MirrorState = 2 // as Mirroring, but writes wait for a promotion instead of being forwarded
	Promoted    MirrorState = 3 // this cluster takes the writes, and watches the source for others
	WritingBack MirrorState = 4 // this cluster takes the writes, and repeats them on the source
	Detached    MirrorState = 5 // the period of write-back is over
	Reverting   MirrorState = 6 // as WritingBack, but clients can no longer write
	Reverted    MirrorState = 7 // the source takes the writes again, and the topic is read-only
)

// mirrorTransitions lists the states that SwitchMirror can reach from each state.
var mirrorTransitions = map[MirrorState][]MirrorState{
	Mirroring:   {Holding, Promoted},
	Holding:     {Mirroring, Promoted, WritingBack},
	WritingBack: {Detached, Reverting},
	Reverting:   {Promoted},
	Reverted:    {Promoted},
}

// TopicMirror describes a topic that belongs to the link. The methods accept nil, which means that it does not.
type TopicMirror struct {
	State            MirrorState
	Index            uint64 // Raft index at which the topic entered State
	BeganMS          int64  // when it began to follow the source
	WriteBackUntilMS int64
	Stops            map[int32]MirrorStop // by partition
}

// In reports whether the topic is in one of the states.
func (m *TopicMirror) In(states ...MirrorState) bool {
	return m != nil && slices.Contains(states, m.State)
}

// IsFed reports whether the logs of the topic accept nothing but batches of the source.
func (m *TopicMirror) IsFed() bool { return m.In(Mirroring, Holding, Reverted) }

// CopiesOffsets reports whether groups may still consume the topic on the source, so that their offsets are copied.
func (m *TopicMirror) CopiesOffsets() bool { return m.In(Mirroring, Holding, WritingBack, Reverting) }

// MirrorStop says why the link has stopped working on a partition.
type MirrorStop struct {
	Cause  StopCause
	Reason string
}

// StopCause is a class of reasons to stop a partition. The values are stored.
type StopCause uint32

// The causes.
const (
	Diverged          StopCause = 1 // the source no longer has the records that were copied from it
	MissedDeletions   StopCause = 2 // the source may have compacted tombstones or markers that were not copied
	Unreadable        StopCause = 3 // the source serves a batch that is invalid
	OtherWrites       StopCause = 4 // the source has records that this cluster lacks, after a promotion
	WriteBackRejected StopCause = 5 // the source rejects a batch
)

// isRetriable reports whether SetMirror clears a stop. The others are final, because their evidence can disappear from
// the source, and the link would then treat the partition as intact.
func (c StopCause) isRetriable() bool { return c == Unreadable || c == WriteBackRejected }

// Limits of a link.
const (
	MaxMovedGroups = 200_000
	maxStopReason  = 1 << 10
)

// applyMirrorCommand dispatches the commands of the link.
func (e *edit) applyMirrorCommand(c *metapb.Command) Result {
	var err *Error
	switch b := c.Body.(type) {
	case *metapb.Command_SetMirror:
		err = e.setMirror(b.SetMirror)
	case *metapb.Command_StopMirror:
		err = e.stopMirror(b.StopMirror)
	case *metapb.Command_SwitchMirror:
		err = e.switchMirror(b.SwitchMirror)
	case *metapb.Command_RaiseMirrorEpoch:
		err = e.raiseMirrorEpoch(b.RaiseMirrorEpoch)
	case *metapb.Command_StopMirrorPartitions:
		err = e.stopMirrorPartitions(b.StopMirrorPartitions)
	case *metapb.Command_MoveGroups:
		err = e.moveGroups(b.MoveGroups)
	case *metapb.Command_CopyAccess:
		return e.copyAccess(b.CopyAccess)
	default:
		err = newError(metapb.Verdict_INVALID_COMMAND, "metadata command of unknown kind %T", c.Body)
	}
	return Result{Err: asError(err)}
}

// editLink replaces the link with a copy, and returns that.
func (e *edit) editLink() (*Link, *Error) {
	if e.Link == nil {
		return nil, newError(metapb.Verdict_CONFLICT, "the cluster has no link")
	}
	link := *e.Link
	e.Link = &link
	return e.Link, nil
}

// editMirror replaces a topic of the link and its TopicMirror with copies, and returns the topic. The caller has called
// cloneTopics.
func (e *edit) editMirror(id []byte) (*Topic, *Error) {
	t, err := e.findTopic(id)
	if err != nil {
		return nil, err
	}
	if t.Mirror == nil {
		return nil, newError(metapb.Verdict_CONFLICT, "topic '%s' does not belong to the link", t.Name)
	}
	altered, mirror := *t, *t.Mirror
	altered.Mirror, mirror.Stops = &mirror, maps.Clone(mirror.Stops)
	e.putTopic(&altered)
	return &altered, nil
}

// LinkedTopics returns the topics that belong to the link, by name.
func (im *Image) LinkedTopics() (all []*Topic) {
	if im.Link == nil {
		return nil
	}
	for _, t := range im.Topics {
		if t.Mirror != nil {
			all = append(all, t)
		}
	}
	slices.SortFunc(all, func(a, b *Topic) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func (e *edit) setMirror(c *metapb.SetMirror) *Error {
	previous, link := e.Link, &Link{}
	if previous != nil {
		link, _ = e.editLink()
	}
	switch {
	case c.Source == "" || c.SourceClusterId == "" || len(c.SourceClusterId) > maxClusterID || c.Rate < 0 ||
		len(c.Source)+len(c.Topics)+len(c.Groups) > maxConfigValue || !link.setSettings(c):
		return newError(metapb.Verdict_INVALID_COMMAND, "the settings of the link are invalid")
	case c.SourceClusterId == e.ClusterID:
		return newError(metapb.Verdict_CONFLICT, "a cluster cannot mirror itself")
	case previous != nil && previous.SourceClusterID != c.SourceClusterId:
		return newError(metapb.Verdict_CONFLICT, "the cluster has a link to another source")
	}
	link.Stopped, link.BeganMS = false, e.timeMS
	if previous != nil && previous.Topics.Text != c.Topics {
		link.Complete = false
	}
	if len(c.Adopt) > 0 {
		// The applications have returned to the source, so the history of an earlier move no longer applies.
		link.MovedGroups, link.Promoted, link.Complete = nil, false, false
	}
	e.Link = link
	e.skipProducerIDs()
	e.cloneTopics()
	for _, t := range e.LinkedTopics() {
		if len(t.Mirror.Stops) > 0 {
			t, _ = e.editMirror(t.ID[:])
			maps.DeleteFunc(t.Mirror.Stops, func(_ int32, s MirrorStop) bool { return s.Cause.isRetriable() })
		}
	}
	for _, adoption := range c.Adopt {
		t, err := e.findTopic(adoption.TopicId)
		if err != nil {
			return err
		}
		if t.Internal || t.Hidden != nil || t.Feed != nil || t.Mirror.IsFed() {
			return newError(metapb.Verdict_CONFLICT, "topic '%s' cannot follow the source", t.Name)
		}
		adopted := *t
		if err := e.beginMirror(&adopted, adoption.LeaderEpoch); err != nil {
			return err
		}
		e.putTopic(&adopted)
	}
	return nil
}

// beginMirror makes a topic follow the source. t is not part of any image yet.
func (e *edit) beginMirror(t *Topic, leaderEpoch uint32) *Error {
	if !e.Link.IsRunning() || e.Link.Complete {
		return newError(metapb.Verdict_CONFLICT, "the cluster has no link that copies new topics")
	}
	t.Mirror = &TopicMirror{State: Mirroring, Index: e.index, BeganMS: e.timeMS}
	return t.raiseEpochs(leaderEpoch)
}

// raiseEpochs makes leaderEpoch the lowest epoch of the topic's partitions, and that of the first batch that this
// cluster may write. t is not part of any image yet.
func (t *Topic) raiseEpochs(leaderEpoch uint32) *Error {
	t.FedBelow, t.Partitions = max(t.FedBelow, int32(leaderEpoch)), slices.Clone(t.Partitions)
	for i := range t.Partitions {
		p := &t.Partitions[i]
		if leaderEpoch > maxTakeoverEpoch || p.PartitionEpoch == math.MaxInt32 {
			return newError(metapb.Verdict_LIMIT_EXCEEDED, "a partition has used up its epochs")
		}
		if p.LeaderEpoch < t.FedBelow {
			p.LeaderEpoch = t.FedBelow
			p.PartitionEpoch++
		}
	}
	return nil
}

func (e *edit) raiseMirrorEpoch(c *metapb.RaiseMirrorEpoch) *Error {
	e.cloneTopics()
	t, err := e.editMirror(c.TopicId)
	if err != nil {
		return err
	}
	// After a promotion, a higher FedBelow would make this cluster's own batches count as fed ones.
	if !t.Mirror.In(Mirroring, Holding) {
		return newError(metapb.Verdict_CONFLICT, "topic '%s' is not mirroring", t.Name)
	}
	return t.raiseEpochs(c.LeaderEpoch)
}

func (e *edit) switchMirror(c *metapb.SwitchMirror) *Error {
	link, err := e.editLink()
	if err != nil {
		return err
	}
	e.cloneTopics()
	to, isTakeover := MirrorState(c.State), false
	for _, id := range c.TopicIds {
		t, err := e.editMirror(id)
		if err != nil {
			return err
		}
		m := t.Mirror
		// The index makes a promotion and the timeout of its hold exclude each other.
		if !slices.Contains(mirrorTransitions[m.State], to) || (c.Index != 0 && c.Index != m.Index) ||
			(link.Stopped && to != Promoted) {
			return newError(metapb.Verdict_CONFLICT, "the state of topic '%s' has changed in the meantime", t.Name)
		}
		if to == Promoted || to == WritingBack {
			isTakeover, m.Stops, m.WriteBackUntilMS = true, nil, c.WriteBackUntilMs
		}
		m.State, m.Index = to, e.index
		if link.Stopped {
			t.Mirror = nil
		}
	}
	if isTakeover {
		link.Promoted = true
		link.Complete = !slices.ContainsFunc(e.LinkedTopics(), func(t *Topic) bool {
			return t.Mirror.In(Mirroring, Holding)
		})
		e.TakeoverMS = cmp.Or(e.TakeoverMS, e.timeMS)
		e.skipProducerIDs()
		e.removeUnusedLink()
	}
	return nil
}

func (e *edit) stopMirror(c *metapb.StopMirror) *Error {
	link, err := e.editLink()
	if err != nil {
		return err
	}
	e.cloneTopics()
	isReverting := false
	for _, t := range e.LinkedTopics() {
		t, _ = e.editMirror(t.ID[:])
		switch m := t.Mirror; {
		case m.State == Reverting && c.Reverted:
			isReverting, m.State, m.Index = true, Reverted, e.index
		case m.State == Holding:
			m.State, m.Index = Mirroring, e.index
		case !m.IsFed():
			t.Mirror = nil
		}
	}
	if c.Reverted && !isReverting {
		return newError(metapb.Verdict_CONFLICT, "no topic is reverting")
	}
	if c.Reverted {
		link.MovedGroups, link.Promoted, link.Complete = nil, false, false
	}
	link.Stopped = true
	e.removeUnusedLink()
	return nil
}

// removeUnusedLink removes a stopped link that has no topics left.
func (e *edit) removeUnusedLink() {
	if e.Link != nil && e.Link.Stopped && len(e.LinkedTopics()) == 0 {
		e.Link = nil
	}
}

func (e *edit) stopMirrorPartitions(c *metapb.StopMirrorPartitions) *Error {
	e.cloneTopics()
	t, err := e.editMirror(c.TopicId)
	if err != nil {
		return err
	}
	if t.Index != c.TopicIndex {
		return newError(metapb.Verdict_CONFLICT, "topic '%s' has been created again", t.Name)
	}
	if t.Mirror.Stops == nil {
		t.Mirror.Stops = map[int32]MirrorStop{}
	}
	for _, s := range c.Stops {
		if int64(s.Partition) >= int64(len(t.Partitions)) || s.Cause == 0 || len(s.Reason) > maxStopReason {
			return newError(metapb.Verdict_INVALID_COMMAND, "a stop needs a partition, a cause and a short reason")
		}
		if _, stopped := t.Mirror.Stops[int32(s.Partition)]; !stopped {
			t.Mirror.Stops[int32(s.Partition)] = MirrorStop{StopCause(s.Cause), s.Reason}
		}
	}
	return nil
}

func (e *edit) moveGroups(c *metapb.MoveGroups) *Error {
	link, err := e.editLink()
	if err != nil {
		return err
	}
	link.MovedGroups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(link.MovedGroups, c.Groups))))
	returned := slices.Sorted(slices.Values(c.Returned))
	link.MovedGroups = slices.DeleteFunc(link.MovedGroups, func(name string) bool {
		_, found := slices.BinarySearch(returned, name)
		return found
	})
	if len(link.MovedGroups) > MaxMovedGroups {
		return newError(metapb.Verdict_LIMIT_EXCEEDED, "at most %d groups can move", MaxMovedGroups)
	}
	return nil
}

func (e *edit) copyAccess(c *metapb.CopyAccess) Result {
	if !e.Link.IsRunning() || e.Link.Promoted {
		return rejectedResult(metapb.Verdict_CONFLICT, "the cluster has no link that copies ACLs and quotas")
	}
	link, _ := e.editLink()
	if c.Acls != nil {
		if result := e.changeACLs(c.Acls); result.Err != nil {
			return result
		}
		link.ACLs = link.ACLs.Change(decodeACLs(c.Acls.Adds), decodeACLs(c.Acls.Removes))
	}
	if c.Quotas != nil {
		if result := e.changeQuotas(c.Quotas); result.Err != nil {
			return result
		}
		copied := map[QuotaEntity]bool{}
		maps.Copy(copied, link.Quotas)
		for _, q := range c.Quotas.Entities {
			entity, _ := decodeEntity(q.Entity)
			if copied[entity] = true; e.Quotas[entity] == nil {
				delete(copied, entity)
			}
		}
		link.Quotas = copied
	}
	return Result{}
}
