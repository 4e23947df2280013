package schemas

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/sr"
)

const (
	// DefaultTopic is where Confluent's registry, Karapace and Redpanda store their schemas.
	DefaultTopic = "_schemas"
	// maxTopicBytes limits the schemas that are kept from a topic.
	maxTopicBytes = 64 << 20
)

// TopicReader calls visit for the records of a registry's topic, in any order, and stops if it fails. A later call may
// omit the records of earlier ones. It returns a Failure of the kind UnknownSchema if it had to skip records.
type TopicReader func(ctx context.Context, visit func(offset int64, key, value []byte) error) error

// loggedSchema is a schema with its position in the topic.
type loggedSchema struct {
	sr.Schema
	offset int64
}

type topicSource struct {
	name     string
	read     TopicReader
	ids      map[ID]*loggedSchema
	versions map[version]*loggedSchema
	bytes    int
}

// NewTopicSource returns the source for the topic of a registry. It calls read whenever it lacks an ID.
func NewTopicSource(topic string, read TopicReader) Source {
	return &topicSource{name: topic, read: read, ids: map[ID]*loggedSchema{}, versions: map[version]*loggedSchema{}}
}

func (s *topicSource) String() string { return "the topic " + s.name }

func (s *topicSource) byID(ctx context.Context, id ID) (sr.Schema, error) {
	if s.ids[id] == nil {
		// A topic that can be read only in part still serves the schemas of that part.
		if err := s.read(ctx, s.add); err != nil && s.ids[id] == nil {
			return sr.Schema{}, err
		}
	}
	return s.ids[id].orNotFound()
}

func (s *topicSource) byVersion(_ context.Context, v version) (sr.Schema, error) {
	return s.versions[v].orNotFound()
}

func (l *loggedSchema) orNotFound() (sr.Schema, error) {
	if l == nil {
		return sr.Schema{}, errNotFound
	}
	return l.Schema, nil
}

// add applies a record. It ignores deletions, because the records that were written with a schema outlive it.
func (s *topicSource) add(offset int64, key, value []byte) error {
	var head struct {
		Type     string `json:"keytype"`
		Sequence *int64 `json:"seq"`
	}
	var stored storedSchema
	if json.Unmarshal(key, &head) != nil || head.Type != "SCHEMA" || json.Unmarshal(value, &stored) != nil {
		return nil
	}
	at := version{stored.Subject, stored.Version}
	if known := s.versions[at]; known != nil && known.offset == offset {
		return nil // the WAL and the partition's log both have the record
	}
	logged := &loggedSchema{stored.schema(), offset}
	// In Redpanda, a write that has not landed at the offset that its key predicts has lost a race. It is still better
	// than nothing, because copying a topic can shift all offsets.
	if head.Sequence != nil && *head.Sequence != offset {
		logged.offset = -1
	}
	s.bytes += sizeOf(logged.Schema) + len(stored.Subject) + len(stored.GUID)
	if s.bytes > maxTopicBytes {
		return fmt.Errorf("%s has more than %d MiB of schemas; pass --schema-registry or --value-schema", s,
			maxTopicBytes>>20)
	}
	keepLatest(s.versions, at, logged)
	if stored.GUID != "" {
		keepLatest(s.ids, ID{GUID: stored.GUID}, logged)
	}
	// Each schema context has its own IDs, and a record does not name its context.
	if !strings.HasPrefix(stored.Subject, ":.") {
		keepLatest(s.ids, ID{Number: stored.Number}, logged)
	}
	return nil
}

func keepLatest[K comparable](all map[K]*loggedSchema, key K, s *loggedSchema) {
	if known := all[key]; known == nil || known.offset < s.offset {
		all[key] = s
	}
}
