package recordcopy

import (
	"hash/maphash"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/internal/humanize"
)

// place is the partition and the offset of a record.
type place struct {
	partition int32
	offset    int64
}

// doubts are the selected records that a relative may have copied.
type doubts struct {
	byDigest  map[uint64][]place // in the order of the source
	relatives map[*relative]bool
	keys      map[uint64]uint64 // the hash of the key, by digest
	equals    map[uint64]int    // the number of equal records in the target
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

// checkDoubts looks for the doubted records in the target. An equal record there may also be another producer's, so
// only the user can decide to leave one out.
func (c *Copy) checkDoubts() error {
	d, err := c.findDoubts()
	if err != nil || len(d.byDigest) == 0 {
		return err
	}
	// The target may have had a record that it lacks now.
	isWhole, hasTransactions := c.Target.mayRead, false
	for _, log := range c.plan.targetLogs {
		isWhole = isWhole && log.First == 0
	}
	mayBeCompacted := map[uint64]bool{} // by the hash of the key
	for _, key := range d.keys {
		mayBeCompacted[key] = false
	}
	if c.Target.mayRead {
		// A copy is written in a transaction, by a producer whose ID a restore changes.
		err = c.Target.scanCommitted(c.plan.targetLogs, func(r *logread.Record) error {
			hasTransactions = hasTransactions || r.Outcome != ""
			digest := computeDigest(&r.Record)
			if r.Outcome != "" && len(d.byDigest[digest]) > 0 {
				d.equals[digest]++
			}
			if _, isDoubted := mayBeCompacted[hashKey(r.Key)]; isDoubted && r.Outcome != "" {
				mayBeCompacted[hashKey(r.Key)] = c.limits.mayCompact
			}
			return nil
		})
	}
	if err == nil && len(d.equals) > 0 && c.accepts(Omitted) {
		err = c.omitEquals(d)
	}
	if err != nil {
		return err
	}
	var records int64
	for digest, places := range d.byDigest {
		if !isWhole || mayBeCompacted[d.keys[digest]] || (d.equals[digest] > 0 && !c.accepts(Omitted)) {
			records += int64(len(places))
		}
	}
	for r := range d.relatives {
		isOtherSource := r.TargetHash == c.Target.hash() && r.SourceCluster != hashWords(c.Source.clusterID)
		isUnrelated := records == 0 && len(d.equals) == 0 && r.hasOtherTopics && (isOtherSource || !hasTransactions)
		if isUnrelated || (records > 0 && c.accepts(Repeated) && !c.accepts(Omitted)) {
			c.plan.dismissed = append(c.plan.dismissed, r.key)
		}
	}
	c.noteDoubts(records, len(d.equals) > 0)
	return nil
}

// findDoubts reads the offsets of the run that a relative has covered, unless its records are known.
func (c *Copy) findDoubts() (*doubts, error) {
	d := &doubts{map[uint64][]place{}, map[*relative]bool{}, map[uint64]uint64{}, map[uint64]int{}}
	reader := c.newReader()
	reader.doubts = d
	for _, cursor := range reader.cursors {
		var doubted spans
		for _, r := range c.plan.relatives {
			if r.isDoubted && (!r.hasFilter || len(r.sure[cursor.partition]) == 0 || r.hasOtherTopics) {
				doubted = doubted.union(r.Partitions[cursor.partition].Covered)
			}
		}
		cursor.unread = cursor.unread.within(span{0, doubted.end()})
		for len(cursor.unread) > 0 {
			cursor.waiting = nil
			if err := reader.fill(cursor); err != nil {
				return nil, err
			}
		}
	}
	return d, nil
}

func (d *doubts) add(r *logread.Record, copier *relative) {
	digest := computeDigest(&r.Record)
	d.byDigest[digest] = append(d.byDigest[digest], place{r.Partition, r.Offset})
	d.relatives[copier], d.keys[digest] = true, hashKey(r.Key)
}

// omitEquals moves doubted records to the omitted ones of the plan. Each record of the target stands for only one of
// the source: for an equal one that is not in doubt, or else for the earliest.
func (c *Copy) omitEquals(d *doubts) error {
	logs, err := c.Source.listLogs(true)
	if err != nil {
		return err
	}
	unclaimed := maps.Clone(d.equals)
	err = c.Source.scanCommitted(logs, func(r *logread.Record) error {
		digest := computeDigest(&r.Record)
		if unclaimed[digest] == 0 {
			return nil
		}
		isCopied, err := c.wasCopied(r)
		wanted, isSelected := c.plan.wanted[r.Partition]
		if !isCopied && err == nil && (!isSelected || r.Offset < wanted.First) {
			decoded, _ := c.decode(r) // wasCopied has decoded it too
			copier, _ := c.plan.findCopier(r, &decoded)
			isCopied = copier != nil
		}
		if isCopied {
			unclaimed[digest]--
		}
		return err
	})
	c.plan.omitted = map[place]bool{}
	for digest, places := range d.byDigest {
		n := min(unclaimed[digest], len(places))
		for _, at := range places[:n] {
			c.plan.omitted[at] = true
		}
		d.byDigest[digest] = slices.Delete(places, 0, n)
	}
	return err
}

func (c *Copy) noteDoubts(records int64, hasEquals bool) {
	omitted := int64(len(c.plan.omitted))
	c.noteShortfall(Omitted, omitted, "the run leaves out %s, because the target has equal ones",
		humanize.Count(omitted, "record"))
	remedy := "retention or compaction may have removed them there, so only its consumers can tell"
	switch {
	case !c.Target.mayRead:
		remedy = c.adviseReading().Error()
	case hasEquals && !c.accepts(Omitted):
		remedy = "to leave out those of which it has an equal one, pass --accept omitted"
	}
	c.noteShortfall(Repeated, records, "topic %s may have received %s of this run already, from a copy with unknown "+
		"filters or from before a topic was restored or created again; %s", c.Target.Topic,
		humanize.Count(records, "record"), remedy)
}
