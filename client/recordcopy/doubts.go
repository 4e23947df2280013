package recordcopy

import (
	"hash/maphash"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/internal/humanize"
)

// doubts are the selected records that a relative may have copied.
type doubts struct {
	byDigest   map[uint64]int64
	byRelative map[*relative]bool
	omitted    int64 // the doubted records that were left out
}

func newDoubts() doubts {
	return doubts{byDigest: map[uint64]int64{}, byRelative: map[*relative]bool{}}
}

// computeDigest covers what a copy never changes.
func computeDigest(r *kgo.Record) uint64 {
	var h maphash.Hash
	h.SetSeed(hashSeed)
	add := func(field []byte) {
		maphash.WriteComparable(&h, len(field))
		maphash.WriteComparable(&h, field == nil)
		h.Write(field)
	}
	add(r.Key)
	add(r.Value)
	for _, header := range r.Headers {
		add([]byte(header.Key))
		add(header.Value)
	}
	return h.Sum64()
}

// omits reports whether a doubted record is left out, because the target has an equal one.
func (c *Copy) omits(r *logread.Record) bool {
	return c.accepts(Omitted) && c.plan.present[computeDigest(&r.Record)]
}

// checkDoubts looks for the doubted records of a pass in the target. An equal record there may also be another
// producer's, so only the user can decide to leave one out. It reports whether that makes the pass obsolete.
func (c *Copy) checkDoubts(d doubts) (isObsolete bool, err error) {
	hasTransactions := true
	if len(d.byDigest) > 0 && c.plan.present == nil && c.Target.mayRead {
		c.plan.present, hasTransactions = map[uint64]bool{}, false
		// A copy is written in a transaction, by a producer whose ID a restore changes.
		err := c.Target.scanCommitted(c.plan.targetLogs, func(r *logread.Record) error {
			hasTransactions = hasTransactions || r.Outcome != ""
			if digest := computeDigest(&r.Record); r.Outcome != "" && d.byDigest[digest] > 0 {
				c.plan.present[digest] = true
			}
			return nil
		})
		if err != nil || (len(c.plan.present) > 0 && c.accepts(Omitted)) {
			return err == nil, err
		}
	}
	// The target may have had a record that it lacks now.
	isWhole := c.Target.mayRead
	for _, log := range c.plan.targetLogs {
		isWhole = isWhole && log.First == 0
	}
	var records int64
	for digest, n := range d.byDigest {
		if c.plan.present[digest] || !isWhole {
			records += n
		}
	}
	for r := range d.byRelative {
		isOtherSource := r.TargetHash == c.Target.hash() && r.SourceCluster != hashWords(c.Source.clusterID)
		isUnrelated := records == 0 && d.omitted == 0 && r.hasOtherTopics && (isOtherSource || !hasTransactions)
		if isUnrelated || (records > 0 && c.accepts(Repeated)) {
			c.plan.dismissed = append(c.plan.dismissed, r.key)
		}
	}
	c.noteDoubts(records, d.omitted)
	return false, nil
}

func (c *Copy) noteDoubts(records, omitted int64) {
	c.noteShortfall(Omitted, omitted, "the run leaves out %s, because the target has equal ones",
		humanize.Count(omitted, "record"))
	remedy := "to leave out those of which it has an equal one, pass --accept omitted"
	switch {
	case !c.Target.mayRead:
		remedy = c.adviseReading().Error()
	case c.accepts(Omitted):
		return // the target does not have the others
	}
	c.noteShortfall(Repeated, records, "topic %s may have received %s of this run already, from a copy with unknown "+
		"filters or from before a topic was restored or created again; %s", c.Target.Topic,
		humanize.Count(records, "record"), remedy)
}
