package raftdump

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/salvage"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect/kafka/kraft"
)

// batchID identifies a batch of a metadata log.
type batchID struct {
	offset       int64
	epoch, count int32
	crc          uint32
}

// kafkaMember is a metadata log that is being compared.
type kafkaMember struct {
	*KafkaLog
	log     *kraft.Log
	batches []batchID // ascending
	// staleFrom is the offset from which the log has uncommitted batches that a later leader has replaced, or -1.
	staleFrom int64
}

// batchAt returns the batch that holds an offset, unless it is known to have been replaced.
func (m *kafkaMember) batchAt(offset int64) (batchID, bool) {
	i, _ := slices.BinarySearchFunc(m.batches, offset+1, func(b batchID, end int64) int {
		return cmp.Compare(b.offset, end)
	})
	if i == 0 || offset >= m.batches[i-1].offset+int64(m.batches[i-1].count) ||
		(m.staleFrom >= 0 && offset >= m.staleFrom) {
		return batchID{}, false
	}
	return m.batches[i-1], true
}

// CompareKafka is like Compare, for the metadata logs of nodes of Apache Kafka.
func CompareKafka(fsys vfs.FS, paths []string, live bool) (*Comparison, error) {
	c := &Comparison{Kafka: true, Notes: []string{}}
	var members []*kafkaMember
	var cluster string
	var offsets []int64
	for _, path := range paths {
		k, err := OpenKafka(fsys, path, live)
		if err != nil {
			return nil, err
		}
		if id := k.node.ClusterID; id != "" && cluster != "" && id != cluster {
			return nil, fmt.Errorf("%s is of cluster %s, not %s: %w", path, id, cluster, ErrDifferentClusters)
		}
		cluster = cmp.Or(cluster, k.node.ClusterID)
		m := &kafkaMember{KafkaLog: k, staleFrom: -1}
		m.log = kraft.Read(fsys, k.dir, func(b *salvage.Batch) {
			m.batches = append(m.batches,
				batchID{offset: b.BaseOffset, epoch: b.LeaderEpoch, count: b.Count, crc: b.CRC})
			offsets = append(offsets, b.BaseOffset)
		})
		if m.log.Err != nil {
			return nil, m.log.Err
		}
		members = append(members, m)
		c.Members = append(c.Members, m.describe())
		if !m.log.Complete {
			c.Unchecked = append(c.Unchecked, "the metadata of "+path+", whose log is empty or damaged; only its "+
				"intact entries are compared")
		}
	}
	slices.Sort(offsets)
	for _, offset := range slices.Compact(offsets) {
		c.compareBatches(members, offset)
		if c.Divergence != nil {
			return c, nil
		}
	}
	c.compareImages(members)
	return c, nil
}

func (m *kafkaMember) describe() ComparedMember {
	snapshot := uint64(max(snapshotEnd(m.log)-1, 0))
	described := ComparedMember{
		Path: m.path, Node: m.node.ID, Term: uint64(max(m.log.Epoch, 0)), Commit: snapshot, Snapshot: snapshot,
		First: uint64(max(m.log.Start, 0)), Last: uint64(max(m.log.End-1, 0)),
	}
	if state, err := kraft.ReadQuorumState(m.fs, m.dir); err == nil {
		described.Term = uint64(state.Epoch)
	}
	return described
}

// compareBatches compares the members at one offset. Batches of one epoch must be equal. A batch of another epoch than
// that of the most up-to-date log was never committed, unless a snapshot covers it.
func (c *Comparison) compareBatches(members []*kafkaMember, offset int64) {
	var newest *kafkaMember
	var want batchID
	for _, m := range members {
		if b, found := m.batchAt(offset); found && (newest == nil || m.log.Epoch > newest.log.Epoch) {
			newest = m
			want = b
		}
	}
	holders := 0
	isEqual := true
	for _, m := range members {
		b, found := m.batchAt(offset)
		switch {
		case !found:
		case b.epoch != want.epoch && m.log.Epoch < newest.log.Epoch && offset >= snapshotEnd(m.log):
			m.staleFrom = offset
			c.Notes = append(c.Notes, fmt.Sprintf("%s: the entries from index %d on are uncommitted, and the active "+
				"controller replaces them", m.path, offset))
		default:
			holders++
			isEqual = isEqual && b == want
		}
	}
	if isEqual {
		if holders > 1 {
			c.Entries += uint64(want.count)
		}
		return
	}
	values := make([]string, len(members))
	for i, m := range members {
		if b, found := m.batchAt(offset); found {
			values[i] = fmt.Sprintf("a batch of term %d with the CRC %08x", b.epoch, b.crc)
		}
	}
	c.Divergence = newKafkaDivergence("entry", offset, values, members)
}

// compareImages compares the metadata of the complete logs that have the last change.
func (c *Comparison) compareImages(members []*kafkaMember) {
	var lastChange int64
	for _, m := range members {
		if m.log.Complete && m.staleFrom < 0 {
			lastChange = max(lastChange, m.log.LastChange)
		}
	}
	values := make([]string, len(members))
	var hashes []string
	for i, m := range members {
		if m.log.Complete && m.staleFrom < 0 && m.log.End > lastChange {
			values[i] = fmt.Sprintf("metadata with the hash %.8x", sha256.Sum256(m.log.Image.Encode(0, time.Time{})))
			hashes = append(hashes, values[i])
		} else if m.log.Complete {
			c.Unchecked = append(c.Unchecked, "the metadata of "+m.path+", whose log lacks the last change")
		}
	}
	if len(hashes) < 2 {
		return
	}
	c.State = uint64(lastChange)
	if len(slices.Compact(hashes)) > 1 {
		c.Divergence = newKafkaDivergence("metadata", lastChange, values, members)
	}
}

// newKafkaDivergence suspects the member that alone disagrees with two or more others.
func newKafkaDivergence(kind string, offset int64, values []string, members []*kafkaMember) *Divergence {
	d := &Divergence{
		Kind: kind, Index: uint64(offset), Values: values, Suspect: UnknownSuspect,
		Explanation: "no two members agree against a single other one",
	}
	counts := map[string]int{}
	for _, value := range values {
		if value != "" {
			counts[value]++
		}
	}
	var alone []string
	for i, value := range values {
		if counts[value] == 1 {
			alone = append(alone, members[i].path)
		}
	}
	if len(alone) == 1 && len(counts) == 2 {
		d.Suspect = alone[0]
		d.Explanation = "it disagrees with all others"
	}
	return d
}
