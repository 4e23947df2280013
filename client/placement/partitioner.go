// Package placement decides to which partition a command sends a record. It knows the partitioners of Java, librdkafka
// and sarama, and tells from the records of a topic which one its producers use.
package placement

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Java is the name of the partitioner that is used if nothing speaks for another.
const Java = "java"

// Partitioner is the rule by which a client library maps keys to partitions.
type Partitioner struct {
	Name string
	// hash places records that have a key, for which it has no state. It is nil if keys are ignored.
	hash         kgo.TopicPartitioner
	hashesNull   bool // a null key counts as an empty one
	spreadsEmpty bool // an empty key counts as a null one
}

var (
	murmur2Hash = kgo.StickyKeyPartitioner(nil).ForTopic("")
	fnv1aHash   = kgo.StickyKeyPartitioner(kgo.SaramaCompatHasher(sumFNV1a)).ForTopic("")
	// Despite its name, SaramaHasher has the arithmetic of librdkafka.
	crc32Hash = kgo.StickyKeyPartitioner(kgo.SaramaHasher(crc32.ChecksumIEEE)).ForTopic("")

	java = &Partitioner{Name: Java, hash: murmur2Hash}
	// defaults are the default partitioners of the libraries. Of several that fit a sample, the first is chosen.
	defaults = []*Partitioner{
		java, {Name: "librdkafka", hash: crc32Hash, spreadsEmpty: true}, {Name: "sarama", hash: fnv1aHash},
	}
	// partitioners also has the values of librdkafka's setting `partitioner`.
	partitioners = append([]*Partitioner{
		{Name: "consistent", hash: crc32Hash, hashesNull: true},
		{Name: "consistent_random", hash: crc32Hash, spreadsEmpty: true},
		{Name: "murmur2", hash: murmur2Hash, hashesNull: true},
		{Name: "murmur2_random", hash: murmur2Hash},
		{Name: "fnv1a", hash: fnv1aHash, hashesNull: true},
		{Name: "fnv1a_random", hash: fnv1aHash},
		{Name: "random"},
	}, defaults...)
)

func sumFNV1a(key []byte) uint32 {
	h := fnv.New32a()
	h.Write(key)
	return h.Sum32()
}

// Names returns the names that Find accepts.
func Names() (names []string) {
	for _, p := range partitioners {
		names = append(names, p.Name)
	}
	return names
}

// Find returns the partitioner with a name, or nil.
func Find(name string) *Partitioner {
	for _, p := range partitioners {
		if p.Name == name {
			return p
		}
	}
	return nil
}

// findConfigured returns the partitioner that the settings of a producer select, or nil if they select none.
func findConfigured(setting func(key string) string) (*Partitioner, error) {
	const javaPackage = "org.apache.kafka.clients.producer."
	name := cmp.Or(setting("partitioner"), setting("topic.partitioner"))
	switch class := setting("partitioner.class"); {
	case name != "" && Find(name) == nil:
		return nil, fmt.Errorf("partitioner=%.100q", name)
	case name != "":
		return Find(name), nil
	case class == javaPackage+"internals.DefaultPartitioner":
		return java, nil
	case class == javaPackage+"RoundRobinPartitioner" || class == javaPackage+"UniformStickyPartitioner":
		return Find("random"), nil
	case class != "":
		return nil, fmt.Errorf("partitioner.class=%.100q", class)
	case strings.EqualFold(setting("partitioner.ignore.keys"), "true"):
		return Find("random"), nil
	}
	return nil, nil
}

// hashes reports whether the key decides the partition.
func (p *Partitioner) hashes(key []byte) bool {
	if key == nil {
		return p.hashesNull
	}
	return p.hash != nil && (len(key) > 0 || !p.spreadsEmpty)
}

// Place returns the partition of a key, out of n. It returns false if the key does not decide the partition.
func (p *Partitioner) Place(key []byte, n int) (partition int32, isKeyed bool) {
	if !p.hashes(key) {
		return 0, false
	}
	return int32(p.partitionOf(&kgo.Record{Key: key}, n)), true
}

// These records stand in for others. They are only read.
var withNullKey, withEmptyKey = &kgo.Record{}, &kgo.Record{Key: []byte{}}

// partitionOf returns the partition, out of n, of a record whose key the partitioner hashes.
func (p *Partitioner) partitionOf(r *kgo.Record, n int) int {
	if r.Key == nil {
		r = withEmptyKey
	}
	return p.hash.Partition(r, n)
}

// topicPartitioner applies the decisions of a Placer in the client.
type topicPartitioner struct {
	placer *Placer
	sticky kgo.TopicPartitioner // spreads the records whose key does not matter, batch by batch
	// isExplicit is set if the current record names its partition. It must be stored, because the client stores its
	// first choice in the record and calls Partition again when it starts a new batch.
	isExplicit bool
}

// RequiresConsistency is called once for each record, before Partition.
func (tp *topicPartitioner) RequiresConsistency(r *kgo.Record) bool {
	tp.isExplicit = r.Partition >= 0
	return tp.isExplicit || tp.placer.current().hashes(r.Key)
}

func (tp *topicPartitioner) Partition(r *kgo.Record, n int) int {
	if tp.isExplicit {
		return int(r.Partition)
	}
	if p := tp.placer.current(); p.hashes(r.Key) {
		return p.partitionOf(r, n)
	}
	return tp.sticky.Partition(withNullKey, n)
}

// OnNewBatch lets records without a key move to another partition with the next batch.
func (tp *topicPartitioner) OnNewBatch() {
	if p, ok := tp.sticky.(kgo.TopicPartitionerOnNewBatch); ok {
		p.OnNewBatch()
	}
}
