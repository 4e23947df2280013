package group

import (
	"encoding/binary"
	"math"

	"chronik.dev/chronik/internal/binread"
)

// This file has the records of the consumer protocol (KIP-848). Each value is the complete state of its key. All values
// have version 0, which is flexible.

// The key kinds of the consumer protocol, with the types of their values.
const (
	ConsumerEpochKey     KeyKind = 3  // per group: ConsumerEpoch
	ConsumerTopicsKey    KeyKind = 4  // per group: ConsumerTopics, which Kafka wrote before 4.1
	ConsumerMemberKey    KeyKind = 5  // per member: ConsumerMember
	TargetEpochKey       KeyKind = 6  // per group: TargetEpoch
	TargetMemberKey      KeyKind = 7  // per member: Assignment
	CurrentAssignmentKey KeyKind = 8  // per member: CurrentAssignment
	ConsumerRegexKey     KeyKind = 16 // per regular expression: ConsumerRegex
)

// isConsumerProtocol reports whether a kind belongs to the consumer protocol.
func (k KeyKind) isConsumerProtocol() bool {
	return (k >= ConsumerEpochKey && k <= CurrentAssignmentKey) || k == ConsumerRegexKey
}

// hasMemberID reports whether keys of this kind contain a member ID.
func (k KeyKind) hasMemberID() bool {
	return k == ConsumerMemberKey || k == TargetMemberKey || k == CurrentAssignmentKey ||
		k == ShareMemberKey || k == ShareTargetMemberKey || k == ShareAssignmentKey
}

// Value is the value of a record of the consumer protocol.
type Value interface {
	append(dst []byte) []byte
}

// ConsumerEpoch is the value of a ConsumerEpochKey. The group epoch increases with every change of members,
// subscriptions or subscribed topics.
type ConsumerEpoch struct {
	Epoch int32
	Hash  int64 // of the subscribed topics' metadata; 0 if there are none
}

// ConsumerTopics is the value of a ConsumerTopicsKey.
type ConsumerTopics struct{ Topics []ConsumerTopic }

// ConsumerTopic is a topic as a group last saw it.
type ConsumerTopic struct {
	ID         [16]byte
	Name       string
	Partitions int32
}

// ConsumerMember is the value of a ConsumerMemberKey: a member's metadata and subscription. "" stands for null.
type ConsumerMember struct {
	InstanceID, RackID   string
	ClientID, ClientHost string
	Topics               []string // sorted
	Regex                string
	RebalanceTimeout     int32
	Assignor             string
	Classic              *ClassicMember // nil if the member uses the consumer protocol
}

// ClassicMember is the additional metadata of a member that uses the classic protocol.
type ClassicMember struct {
	SessionTimeout int32
	Protocols      []Protocol
}

// TargetEpoch is the value of a TargetEpochKey: the epoch for which the target assignment was computed, and when.
type TargetEpoch struct {
	Epoch int32
	Time  int64 // 0 if unknown
}

// Assignment is a set of partitions, sorted by topic ID and index. It is the value of a TargetMemberKey.
type Assignment []TopicPartitions

// TopicPartitions lists partitions of one topic. Epochs[i] is the member epoch in which Partitions[i] was assigned.
// Epochs is nil in a target assignment.
type TopicPartitions struct {
	Topic      [16]byte
	Partitions []int32
	Epochs     []int32
}

// MemberState is the reconciliation state of a member.
type MemberState int8

// The states of a member.
const (
	MemberStable     MemberState = 0
	MemberUnrevoked  MemberState = 1 // the member must revoke partitions
	MemberUnreleased MemberState = 2 // other members have yet to release partitions of its target
)

// CurrentAssignment is the value of a CurrentAssignmentKey: a member's epoch and the partitions that it owns.
type CurrentAssignment struct {
	Epoch, PreviousEpoch int32
	State                MemberState
	Assigned             Assignment
	Revoking             Assignment
}

// ConsumerRegex is the value of a ConsumerRegexKey: the topics that a regular expression matched.
type ConsumerRegex struct {
	Topics  []string // sorted
	Version int64    // the Topics.Version at which the expression was resolved
	Time    int64
}

// AppendValue appends a value of the consumer protocol.
func AppendValue(dst []byte, v Value) []byte {
	return v.append(binary.BigEndian.AppendUint16(dst, 0))
}

func (v *ConsumerEpoch) append(dst []byte) []byte {
	return appendTagged64(appendInt32(dst, v.Epoch), v.Hash)
}

func (v *TargetEpoch) append(dst []byte) []byte {
	return appendTagged64(appendInt32(dst, v.Epoch), v.Time)
}

func (v *ConsumerTopics) append(dst []byte) []byte {
	dst = appendCount(dst, len(v.Topics))
	for _, t := range v.Topics {
		dst = appendCompact(append(dst, t.ID[:]...), t.Name)
		dst = append(appendInt32(dst, t.Partitions), 1, 0) // no racks, no tags
	}
	return append(dst, 0)
}

func (v *ConsumerMember) append(dst []byte) []byte {
	dst = appendCompactOrNull(appendCompactOrNull(dst, v.InstanceID), v.RackID)
	dst = appendCompact(appendCompact(dst, v.ClientID), v.ClientHost)
	dst = appendCount(dst, len(v.Topics))
	for _, t := range v.Topics {
		dst = appendCompact(dst, t)
	}
	dst = appendInt32(appendCompact(dst, v.Regex), v.RebalanceTimeout)
	dst = appendCompactOrNull(dst, v.Assignor)
	if v.Classic == nil {
		// One tagged field follows: tag 0, one byte long, a null ClassicMember.
		return append(dst, 1, 0, 1, 0)
	}
	c := appendInt32([]byte{1}, v.Classic.SessionTimeout) // the leading 1 means not null
	c = appendCount(c, len(v.Classic.Protocols))
	for _, p := range v.Classic.Protocols {
		c = appendCompact(appendCompact(c, p.Name), string(p.Metadata))
		c = append(c, 0)
	}
	c = append(c, 0)
	return append(binary.AppendUvarint(append(dst, 1, 0), uint64(len(c))), c...)
}

func (v Assignment) append(dst []byte) []byte { return append(v.appendTopics(dst), 0) }

func (v Assignment) appendTopics(dst []byte) []byte {
	dst = appendCount(dst, len(v))
	for _, t := range v {
		dst = appendInt32s(append(dst, t.Topic[:]...), t.Partitions)
		if t.Epochs == nil {
			dst = append(dst, 0)
			continue
		}
		epochs := appendInt32s(nil, t.Epochs)
		dst = append(binary.AppendUvarint(append(dst, 1, 0), uint64(len(epochs))), epochs...)
	}
	return dst
}

func (v *CurrentAssignment) append(dst []byte) []byte {
	dst = append(appendInt32(appendInt32(dst, v.Epoch), v.PreviousEpoch), byte(v.State))
	return append(v.Revoking.appendTopics(v.Assigned.appendTopics(dst)), 0)
}

func (v *ConsumerRegex) append(dst []byte) []byte {
	dst = appendCount(dst, len(v.Topics))
	for _, t := range v.Topics {
		dst = appendCompact(dst, t)
	}
	dst = binary.BigEndian.AppendUint64(dst, uint64(v.Version))
	return append(binary.BigEndian.AppendUint64(dst, uint64(v.Time)), 0)
}

// ParseValue decodes the value of a consumer protocol record. It can return ErrUnknownKey or a *RecordError.
func ParseValue(kind KeyKind, b []byte) (Value, error) {
	if !kind.isConsumerProtocol() {
		return nil, ErrUnknownKey
	}
	r := reader{Reader: binread.New(b)}
	r.version(0)
	r.flexible = true
	var v Value
	switch kind {
	case ConsumerEpochKey:
		e := &ConsumerEpoch{Epoch: r.Int32()}
		r.tags(tagged64(&e.Hash))
		v = e
	case TargetEpochKey:
		e := &TargetEpoch{Epoch: r.Int32()}
		r.tags(tagged64(&e.Time))
		v = e
	case ConsumerTopicsKey:
		v = r.consumerTopics()
	case ConsumerMemberKey:
		v = r.consumerMember()
	case TargetMemberKey:
		v = r.assignment()
		r.tags(nil)
	case CurrentAssignmentKey:
		c := &CurrentAssignment{Epoch: r.Int32(), PreviousEpoch: r.Int32(), State: MemberState(r.Int8())}
		c.Assigned, c.Revoking = r.assignment(), r.assignment()
		r.tags(nil)
		v = c
	case ConsumerRegexKey:
		x := &ConsumerRegex{Topics: r.strings()}
		x.Version, x.Time = r.Int64(), r.Int64()
		r.tags(nil)
		v = x
	}
	if err := r.finish("consumer group"); err != nil {
		return nil, err
	}
	return v, nil
}

func (r *reader) consumerTopics() *ConsumerTopics {
	v := &ConsumerTopics{}
	for n := r.count(); n > 0 && !r.Failed(); n-- {
		t := ConsumerTopic{ID: r.uuid(), Name: r.string(), Partitions: r.Int32()}
		for racks := r.count(); racks > 0 && !r.Failed(); racks-- {
			r.Int32()
			r.strings()
			r.tags(nil)
		}
		r.tags(nil)
		v.Topics = append(v.Topics, t)
	}
	r.tags(nil)
	return v
}

func (r *reader) consumerMember() *ConsumerMember {
	v := &ConsumerMember{InstanceID: r.string(), RackID: r.string(), ClientID: r.string(), ClientHost: r.string(),
		Topics: r.strings(), Regex: r.string(),
		RebalanceTimeout: r.Int32(), Assignor: r.string()}
	r.tags(func(tag uint64, data []byte) {
		if tag != 0 || len(data) == 0 || data[0] != 1 {
			return
		}
		c := reader{Reader: binread.New(data[1:]), flexible: true}
		v.Classic = &ClassicMember{SessionTimeout: c.Int32()}
		for n := c.count(); n > 0 && !c.Failed(); n-- {
			v.Classic.Protocols = append(v.Classic.Protocols, Protocol{Name: c.string(), Metadata: c.bytes()})
			c.tags(nil)
		}
		c.tags(nil)
		r.finishNested(&c, len(data)-1)
	})
	return v
}

func (r *reader) assignment() Assignment {
	var v Assignment
	for n := r.count(); n > 0 && !r.Failed(); n-- {
		t := TopicPartitions{Topic: r.uuid(), Partitions: r.int32s()}
		r.tags(func(tag uint64, data []byte) {
			if tag != 0 {
				return
			}
			e := reader{Reader: binread.New(data), flexible: true}
			t.Epochs = e.int32s()
			if !e.Failed() && t.Epochs != nil && len(t.Epochs) != len(t.Partitions) {
				e.Fail("bad-length")
			}
			r.finishNested(&e, len(data))
		})
		v = append(v, t)
	}
	return v
}

// tagged64 returns a callback for reader.tags that decodes tag 0 as an int64.
func tagged64(to *int64) func(uint64, []byte) {
	return func(tag uint64, data []byte) {
		if tag == 0 && len(data) == 8 {
			*to = int64(binary.BigEndian.Uint64(data))
		}
	}
}

// appendTagged64 ends a structure with an int64 as tag 0, which is omitted if it is 0.
func appendTagged64(dst []byte, v int64) []byte {
	if v == 0 {
		return append(dst, 0)
	}
	return binary.BigEndian.AppendUint64(append(dst, 1, 0, 8), uint64(v))
}

func appendInt32(dst []byte, v int32) []byte { return binary.BigEndian.AppendUint32(dst, uint32(v)) }

func appendInt32s(dst []byte, all []int32) []byte {
	dst = appendCount(dst, len(all))
	for _, v := range all {
		dst = appendInt32(dst, v)
	}
	return dst
}

// appendCount appends the compact length of an array, a string or a byte slice.
func appendCount(dst []byte, n int) []byte { return binary.AppendUvarint(dst, uint64(n)+1) }

func appendCompact(dst []byte, s string) []byte { return append(appendCount(dst, len(s)), s...) }

// appendCompactOrNull writes "" as null.
func appendCompactOrNull(dst []byte, s string) []byte {
	if s == "" {
		return append(dst, 0)
	}
	return appendCompact(dst, s)
}

// keyFits reports whether all strings of a key fit a 16-bit length.
func keyFits(k Key) bool {
	return max(len(k.Group), len(k.Partition.Topic), len(k.Member), len(k.Regex)) <= math.MaxInt16
}
