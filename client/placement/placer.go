package placement

import (
	"cmp"
	"fmt"
	"iter"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/recordtext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/exit"
)

// Placer places the records that a command sends to one topic. It is the kgo.Partitioner of the command's client. The
// command calls Start, and then Prepare for each record, from one goroutine.
//
// A record with an offset is a copy. Its partition says where it was in another topic, which may have another number of
// partitions or other producers, so a copy is placed by its key. Any other record goes to the partition that it names.
type Placer struct {
	Topic string
	// Named is the partitioner that the user has chosen with --partitioner, or nil.
	Named *Partitioner
	// Earlier is the partitioner of an earlier run, or nil. It is chosen unless the keys of the topic fit only another.
	Earlier *Partitioner
	// KeepsPartitions sends copies to the partitions that they name. IgnoresPartitions does that for no record.
	KeepsPartitions, IgnoresPartitions bool
	// SourcePartitions is the number of partitions of the topic that copies come from, or 0 if it is unknown.
	SourcePartitions int
	// Upcoming yields the record that is being prepared, and those after it that are at hand. It may be nil.
	Upcoming iter.Seq[*kgo.Record]
	// Warn is told when the partitioner of the topic's producers cannot be found out, and Java's is used instead. If it
	// is nil, the records are refused.
	Warn func(lines ...string)
	// SkipsOrder means that the caller checks the order of each key's records.
	SkipsOrder bool

	session    *session.Session
	partitions int          // of the topic; 0 if unknown
	configured *Partitioner // by the client properties file
	chosen     atomic.Pointer[Partitioner]
	order      keyOrder
	isCounted  bool
	isDecided  bool
	err        error // why no partitioner has been chosen
}

// Refusal is the error for records whose partition the user must decide.
type Refusal struct{ error }

// Unwrap returns the error, which has an exit code.
func (r Refusal) Unwrap() error { return r.error }

func refusef(format string, args ...any) error { return Refusal{exit.Refusedf(format, args...)} }

const askForPartitioner = "pass --partitioner with java, librdkafka or sarama, or with random if the producers " +
	"ignore keys"

// Start reads the client properties of the session. partitions is that of the topic, or 0 if it is unknown.
func (p *Placer) Start(s *session.Session, partitions int) {
	p.session = s
	p.partitions = partitions
	p.isCounted = partitions > 0
	p.isDecided = p.Named != nil || partitions == 1
	if !p.isDecided {
		var err error
		if p.configured, err = findConfigured(s.Dialer.PartitionerSetting); err != nil {
			p.isDecided = true
			p.err = refusef("the client properties file has %v, which chronik does not know; %s", err,
				askForPartitioner)
		}
	}
	p.chosen.Store(cmp.Or(p.Named, p.configured))
}

// ForTopic implements kgo.Partitioner.
func (p *Placer) ForTopic(topic string) kgo.TopicPartitioner {
	return &topicPartitioner{placer: p, sticky: kgo.StickyKeyPartitioner(nil).ForTopic(topic)}
}

func (p *Placer) current() *Partitioner { return cmp.Or(p.chosen.Load(), java) }

// Chosen returns the name of the partitioner, or "" if no record has needed one.
func (p *Placer) Chosen() string {
	if chosen := p.chosen.Load(); chosen != nil {
		return chosen.Name
	}
	return ""
}

func isCopy(r *kgo.Record) bool { return r.Offset != recordtext.NoOffset && r.Partition >= 0 }

// Prepare sets the partition of a record, or leaves it to the partitioner with recordtext.AnyPartition. The first
// record that is placed by its key makes it choose the partitioner. A record must not be sent after an error.
func (p *Placer) Prepare(r *kgo.Record) error {
	isMoved := isCopy(r) && !p.KeepsPartitions
	switch {
	case r.Partition >= 0 && !isMoved && !p.IgnoresPartitions:
		return nil
	case r.Key != nil:
		if !p.isDecided {
			p.isDecided = true
			p.err = p.choose()
		}
		if p.err == nil && isMoved && !p.IgnoresPartitions && !p.SkipsOrder && p.order.isStale(r) {
			return refusef("a newer record of this key came from another partition of the source, so the older one " +
				"would replace it; pass --keep-partitions, sort the input by time, or accept that with " +
				"--ignore-partitions")
		}
		r.Partition = recordtext.AnyPartition
		return p.err
	case isMoved && !p.IgnoresPartitions:
		// The records of one partition of the source stay together, and so in order.
		if n := p.countPartitions(); n > 0 {
			r.Partition %= int32(n)
		}
	default:
		r.Partition = recordtext.AnyPartition
	}
	return nil
}

// countPartitions returns the number of partitions of the topic, or 0 if it is unknown.
func (p *Placer) countPartitions() int {
	if !p.isCounted {
		p.isCounted = true
		fork := p.session.Fork()
		defer fork.Cancel()
		d, _ := lookUp(fork, p.Topic) // the produce request reports the error
		p.partitions = len(d.Partitions)
	}
	return p.partitions
}

// choose chooses the partitioner from the topic's records.
func (p *Placer) choose() error {
	if p.configured != nil && p.configured.hash == nil {
		return nil
	}
	// The input may have been silent for longer than the session's timeout.
	fork := p.session.Fork()
	defer fork.Cancel()
	sv, err := takeSurvey(fork, p.Topic)
	if err != nil {
		return fmt.Errorf("cannot read the topic to find its partitioner, which --partitioner would name: %w", err)
	}
	chosen, err := p.decide(sv)
	p.chosen.Store(chosen)
	return err
}

// decide returns the partitioner for a topic. It is nil if the topic has only one partition.
func (p *Placer) decide(sv *survey) (*Partitioner, error) {
	keys := len(sv.records)
	switch {
	case sv.partitions == 1:
		return nil, nil
	case p.configured != nil:
		return p.configured, p.checkConfigured(sv)
	case p.Earlier != nil && p.Earlier.hash != nil && sv.fits(p.Earlier, sv.partitions):
		return p.Earlier, nil
	case keys > 0:
		return p.detect(sv)
	case sv.isDenied:
		return p.guess("this user may not read it")
	case sv.isPartial:
		return p.guess("some of its partitions do not respond")
	}
	return p.inherit()
}

// detect returns the partitioner that fits the keys of a survey.
func (p *Placer) detect(sv *survey) (*Partitioner, error) {
	switch found := sv.findInTarget(defaults, sv.partitions); {
	case found == nil && len(sv.records) >= minKeys:
		return nil, refusef("the latest %d keys of topic %s fit no single partitioner that chronik knows, so a record "+
			"could miss the partition of its key. Its producers may ignore keys or use several partitioners, or "+
			"partitions were added several times; %s, or keep the partitions with --keep-partitions",
			len(sv.records), p.Topic, askForPartitioner)
	case found == nil:
		return p.guess("its few keys fit none that chronik knows")
	case found != java && sv.mayFitByChance(sv.partitions):
		return p.guess("it has too few keys, which fit " + found.Name)
	default:
		return found, nil
	}
}

// checkConfigured returns an error if the topic's records clearly have another partitioner than the properties file.
func (p *Placer) checkConfigured(sv *survey) error {
	if len(sv.records) < minKeys {
		return nil
	}
	found := sv.findInTarget(append([]*Partitioner{p.configured}, defaults...), sv.partitions)
	if found == nil || found == p.configured {
		return nil
	}
	return refusef("the client properties file selects the partitioner %[1]s, but the latest keys of topic %[2]s fit "+
		"that of %[3]s; pass --partitioner %[3]s to follow the topic, or --partitioner %[1]s", p.configured.Name,
		p.Topic, found.Name)
}

// inherit returns the partitioner for a topic without keys. Copies keep that of their source, because the source's
// producers are the most likely to write to the topic later.
func (p *Placer) inherit() (*Partitioner, error) {
	var source sample
	if p.Upcoming != nil {
		for r := range p.Upcoming {
			if isCopy(r) {
				source.add(r.Key, r.Partition)
			}
		}
	}
	if p.SourcePartitions > 0 {
		if found := source.findInTarget(defaults, p.SourcePartitions); found != nil {
			return found, nil
		}
	}
	if len(source.records) < minKeys {
		return java, nil
	}
	found := source.findInSource()
	if found == nil && !p.IgnoresPartitions {
		return nil, refusef("the partitions of the first %d keys of the input fit no partitioner that chronik knows; "+
			"pass --keep-partitions to keep them, or %s", len(source.records), askForPartitioner)
	}
	return cmp.Or(found, java), nil
}

// guess is for a topic that has records, and whose partitioner is unknown for the given reason.
func (p *Placer) guess(reason string) (*Partitioner, error) {
	unknown := fmt.Sprintf("the partitioner of topic %s is unknown, because %s", p.Topic, reason)
	if p.Warn == nil {
		return nil, refusef("%s; %s", unknown, askForPartitioner)
	}
	p.Warn(unknown + ". Keys are placed as by Java's client; to choose, " + askForPartitioner)
	return java, nil
}
