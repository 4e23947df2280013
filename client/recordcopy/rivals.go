package recordcopy

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"chronik.dev/chronik/client/logread"
)

// rivals follows the copies with other filters that write between the same topics after the plan. Each transaction
// writes its progress before it commits, so of two that have a record in common, the later one sees the other.
type rivals struct {
	*Copy
	log       Endpoint
	next      int64 // the first offset of the progress topic that has not been examined
	hasMarker bool  // that offset or a later one has the marker of the previous transaction
	byKey     map[string]*relative
}

func (c *Copy) newRivals() (*rivals, error) {
	r := &rivals{Copy: c, next: c.plan.progressEnd, byKey: map[string]*relative{}}
	r.log = Endpoint{Session: c.Target.Session, Topic: c.ProgressTopic}
	r.log.RenewTimeout()
	all, err := r.log.LookupTopics(c.ProgressTopic)
	r.log.detail = all[c.ProgressTopic]
	return r, err
}

// check fails if a rival has copied one of the records, whose progress has the given offset and is not committed yet.
func (r *rivals) check(records []outgoing, offset int64) error {
	unread := span{r.next, offset}
	isQuiet := unread.count() == 0 || (unread.count() == 1 && r.hasMarker)
	r.next, r.hasMarker = offset+1, true
	if !isQuiet {
		if err := r.log.scanCommitted(map[int32]span{0: unread}, r.add); err != nil {
			return fmt.Errorf("cannot read the progress of other copies: %w", err)
		}
	}
	for _, rival := range r.byKey {
		for _, out := range records {
			from := out.origin
			if !rival.Partitions[from.partition].Covered.contains(from.offset) {
				continue
			}
			original := logread.Record{Record: *out.Record}
			original.Topic, original.Partition, original.Offset = r.Source.Topic, from.partition, from.offset
			original.Timestamp = time.UnixMilli(from.timeMs)
			decoded, err := r.decode(&original)
			if err != nil {
				return err
			}
			if rival.maySelect(&original, &decoded) {
				return fmt.Errorf("a run with other filters is copying offset %d of %s-%d too; wait for its end",
					from.offset, r.Source.Topic, from.partition)
			}
		}
	}
	return nil
}

func (r *rivals) add(record *logread.Record) error {
	key, other := string(record.Key), &progress{}
	if key == r.identity.key || !strings.HasPrefix(key, r.identity.prefix) ||
		json.Unmarshal(record.Value, other) != nil || other.Name != r.Name {
		return nil
	}
	rival := &relative{progress: other, key: key}
	rival.filter, rival.decodes, rival.hasFilter = r.openFilters(other.Filters)
	r.byKey[key] = rival
	return nil
}
