// Package recordcopy copies the committed records of a topic to another topic, which may be in another cluster.
//
// A copy is complete if the target has received every selected record once, each key in one partition and in the order
// of the source, and if no key of a compacted target ends with an older value than it had. Whatever prevents that is a
// Shortfall.
//
// Plan reads the records and checks them against the target, and changes nothing. Apply reads them again, and writes
// them in transactions. Each transaction also writes the offsets that the copy has covered to a compacted topic of the
// target's cluster, so that a later run copies none of them again.
package recordcopy

import (
	"fmt"
	"math"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/placement"
	"chronik.dev/chronik/client/schemas"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/exit"
)

// DefaultProgressTopic is where copies keep their progress, unless the user names another topic.
const DefaultProgressTopic = "_chronik_copies"

// Options are the flags of a copy.
type Options struct {
	Partitions  []int32 // of the source; empty for all
	From, Until session.Position
	FromText    string // as it was typed, because an age stands for another position in each run
	Criteria    logread.Criteria
	Count       int64 // the most records of this run; 0 for no limit

	Partitioner                        string // empty to detect it
	KeepsPartitions, IgnoresPartitions bool
	NewTimestamps                      bool
	Creates                            bool   // a missing target is created like the source
	AcceptsDeletion                    bool   // the target may delete or compact the records at once
	Accepted                           []Kind // of shortfalls

	Name          string // separates the progress from that of an equal copy
	ProgressTopic string
}

// Copy is one run of a copy. Set the exported fields, call Plan, and then Apply.
type Copy struct {
	Options
	Source, Target Endpoint
	Decoder        *schemas.Decoder // for the filters; may be nil
	Warn           func(lines ...string)
	// ExpectManyKeys is called before the copy needs more memory than its buffers take.
	ExpectManyKeys func()
	// ShowProgress is told how many offsets have been checked or copied.
	ShowProgress func(verb string, done, total int, noun string)

	filter    logread.Filter
	limits    targetLimits
	creation  *NewTopic // nil unless this run creates the target
	hasTarget bool
	// isLikeSource means that --create is set, and that the target has the partitions and the retention of the source.
	isLikeSource bool
	identity     identity
	plan         *plan
}

// plan is what a run has found out before it writes.
type plan struct {
	*lineage
	selection
	shortfalls   []Shortfall
	partitioner  *placement.Partitioner
	targetLogs   map[int32]span // up to the last stable offsets
	largest      int            // the size of a batch with the largest record
	holes        int64          // the offsets to copy that have no record
	hasStaleKeys bool           // that no operator has accepted
	progressEnd  int64          // the offset of the progress topic from which the plan does not know the outcome
	isNeeded     bool           // the run changes the target or the progress
}

// Summary says what a run would copy, or has copied.
type Summary struct {
	Source  string `json:"source"`
	Target  string `json:"target"`
	Applied bool   `json:"applied"`
	Records int64  `json:"records"`
	Bytes   int64  `json:"bytes"`   // of keys, values and headers
	Skipped int64  `json:"skipped"` // by a filter
	// Undecided are the skipped records on which an expression has failed.
	Undecided logread.Undecided `json:"undecided,omitzero"`
	// EarlierOffsets are the offsets in the range that earlier runs have covered, including those without a copy.
	EarlierOffsets int64 `json:"earlier_offsets"`
	// CopiedByOthers are the selected records that runs with other filters have copied.
	CopiedByOthers int64 `json:"copied_by_other_filters,omitempty"`
	// Resumes means that the run continues an unfinished one, from where that began.
	Resumes bool `json:"resumes"`
	// Complete means that the run reaches the end of its range, and has no shortfall.
	Complete        bool            `json:"complete"`
	Shortfalls      []Shortfall     `json:"shortfalls,omitempty"`
	Creates         *NewTopic       `json:"creates,omitempty"`
	Partitioner     string          `json:"partitioner,omitempty"`
	NewTimestamps   bool            `json:"new_timestamps"`       // also if the target's broker sets them
	Partitions      map[int32]int64 `json:"records_by_partition"` // of the target
	TransactionalID string          `json:"transactional_id"`
}

// Plan returns what Apply would copy. It fails if any of those records must not be copied.
func (c *Copy) Plan() (summary *Summary, err error) {
	if c.filter, err = c.Criteria.Compile(); err != nil {
		return nil, err
	}
	if c.Criteria.ReadsClock() {
		return nil, exit.Usagef("--where uses now, but no later run would look again at a record that this one " +
			"leaves out; select by age with --from and --until")
	}
	if err := c.Source.lookUp(acl.Read); err != nil {
		return nil, err
	}
	if err := c.lookUpTarget(); err != nil {
		return nil, err
	}
	c.identity = c.identify()
	log, err := c.readProgress(false)
	if err != nil {
		return nil, err
	}
	return c.makePlan(log)
}

// HasChanges reports whether Apply would change the target or the progress.
func (c *Copy) HasChanges() bool { return c.plan.isNeeded }

func (c *Copy) lookUpTarget() error {
	switch err := c.Target.lookUp(acl.Write); {
	case c.Target.Topic == c.ProgressTopic || c.Target.detail.IsInternal:
		return exit.Refusedf("refused: topic %s holds internal state; name another target", c.Target.Topic)
	case exit.Code(err) == exit.NotFound && c.Creates:
		return c.planCreation()
	case exit.Code(err) == exit.NotFound:
		return fmt.Errorf("%w; pass --create to create it like %s", err, c.Source.Topic)
	case err != nil:
		return err
	}
	switch isSame, err := c.Source.isSameAs(&c.Target); {
	case err != nil:
		return err
	case isSame:
		return exit.Usagef("the source and the target are the same topic, or have the same records after a " +
			"restore; name another target, or another cluster with --to-context")
	}
	c.hasTarget = true
	effective := readSettings(&c.Target, c.Target.Topic)
	c.limits = newLimits(effective, c.AcceptsDeletion)
	if c.Creates && len(effective) > 0 && len(c.Target.detail.Partitions) == len(c.Source.detail.Partitions) {
		c.isLikeSource = dataloss.NewTarget(readSettings(&c.Source, c.Source.Topic)) == c.limits.retention
	}
	return nil
}

// makePlan sets the plan for the given progress.
func (c *Copy) makePlan(log *progressLog) (summary *Summary, err error) {
	c.plan = &plan{partitioner: placement.Find(c.Partitioner), holes: math.MaxInt64, progressEnd: log.findStableEnd()}
	if c.hasTarget {
		if c.plan.targetLogs, err = c.Target.listLogs(true); err != nil {
			return nil, err
		}
	}
	if c.plan.lineage, err = c.traceLineage(log); err != nil {
		return nil, err
	}
	if err := c.resolveRange(); err != nil {
		return nil, err
	}
	// The few keys of an unfinished run may not tell their partitioner.
	if earlier := c.plan.earlier; c.plan.partitioner == nil && !earlier.IsComplete {
		c.plan.partitioner = placement.Find(earlier.Partitioner)
	}
	summary, err = c.check()
	if exit.Code(err) == exit.Refused {
		return nil, fmt.Errorf("refused, and nothing was copied: %w", err)
	}
	return summary, err
}
