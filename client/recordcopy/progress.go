package recordcopy

import (
	"cmp"
	"maps"
	"slices"
)

const progressVersion = 1

// progress is the value of a record in the progress topic. docs/internals/format/copy.md describes it.
type progress struct {
	Version    int    `json:"version"`
	Source     string `json:"source"`
	Target     string `json:"target"`
	SourceHash string `json:"source_hash,omitempty"`
	TargetHash string `json:"target_hash,omitempty"`
	// SourceCluster is the hash of the ID of the source's cluster.
	SourceCluster string `json:"source_cluster,omitempty"`
	Name          string `json:"name,omitempty"`
	Filters       []byte `json:"filters,omitempty"` // sealed
	IsComplete    bool   `json:"complete"`          // the latest run has reached its end
	keyPlacement
	// OtherPlacements are those of earlier runs. An operator has accepted that keys leave the AcceptedPlacements.
	OtherPlacements    []keyPlacement `json:"other_placements,omitempty"`
	AcceptedPlacements []keyPlacement `json:"accepted_placements,omitempty"`

	SourcePartitions int                         `json:"source_partitions,omitempty"`
	Partitions       map[int32]partitionProgress `json:"partitions"`

	NewestMs          *int64            `json:"newest_timestamp,omitempty"` // of the copied records
	Producers         []int64           `json:"producers,omitempty"`
	Written           map[int32]written `json:"written,omitempty"` // by partition of the target
	MayLackTombstones bool              `json:"may_lack_tombstones,omitempty"`
	Dismissed         []string          `json:"dismissed,omitempty"` // the keys of relatives
}

// keyPlacement is how the latest run that had keys has placed them.
type keyPlacement struct {
	Partitioner      string `json:"partitioner,omitempty"`
	KeepsPartitions  bool   `json:"keeps_partitions,omitempty"`
	TargetPartitions int    `json:"target_partitions,omitempty"`
}

type partitionProgress struct {
	First   *int64 `json:"first,omitempty"` // of the ranges of all runs
	Covered spans  `json:"covered,omitempty"`
	// Unfinished has the ranges of the unfinished runs, by the text of their --from.
	Unfinished map[string]span `json:"unfinished,omitempty"`
	Landmark   *landmark       `json:"landmark,omitempty"`
}

// findBeginning returns the lowest offset of a partition that a run has selected.
func (p *progress) findBeginning(number int32) (first int64, hasBegun bool) {
	switch before := p.Partitions[number]; {
	case before.First != nil:
		return *before.First, true
	case len(before.Covered) > 0:
		return before.Covered[0].First, true
	}
	// A partition that was added since the latest run has been selected from its creation.
	return 0, p.SourcePartitions > 0 && int(number) >= p.SourcePartitions
}

// clone returns a copy whose maps and lists can be changed.
func (p *progress) clone() *progress {
	c := *p
	c.Partitions, c.Written = map[int32]partitionProgress{}, map[int32]written{}
	maps.Copy(c.Partitions, p.Partitions)
	maps.Copy(c.Written, p.Written)
	c.Producers, c.Dismissed = slices.Clone(p.Producers), slices.Clone(p.Dismissed)
	return &c
}

// addCopiesOf makes the records that another copy has written count as those of p.
func (p *progress) addCopiesOf(other *progress) {
	p.Producers = addDistinct(p.Producers, other.Producers...)
	for number, w := range other.Written {
		if own, exists := p.Written[number]; !exists || own.Offset+own.Following < w.Offset+w.Following {
			p.Written[number] = w
		}
	}
	if other.NewestMs != nil {
		p.noteTimestamp(*other.NewestMs)
	}
}

func (p *progress) noteTimestamp(ms int64) {
	if p.NewestMs == nil || *p.NewestMs < ms {
		p.NewestMs = &ms
	}
}

func addDistinct[T cmp.Ordered](all []T, added ...T) []T {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(all, added))))
}

// advance returns the progress after the records that a pass has returned.
func (p *pass) advance(before *progress) *progress {
	later := before.clone()
	later.Version, later.Source, later.Target, later.Name = progressVersion, p.Source.Topic, p.Target.Topic, p.Name
	later.SourceHash, later.TargetHash = p.Source.hash(), p.Target.hash()
	later.SourceCluster = hashWords(p.Source.clusterID)
	later.SourcePartitions = len(p.Source.detail.Partitions)
	later.IsComplete = p.reader.isDone()
	later.MayLackTombstones = p.plan.hasStaleKeys || p.hasNewHoles()
	later.Dismissed = addDistinct(later.Dismissed, p.plan.dismissed...)
	if later.Filters == nil {
		later.Filters = p.sealFilters()
	}
	if p.hasKeys {
		later.keyPlacement = p.describePlacement()
		isCurrent := func(k keyPlacement) bool { return k == later.keyPlacement }
		later.OtherPlacements = slices.DeleteFunc(p.plan.listPlacements(), isCurrent)
		if p.accepts(Split) {
			later.AcceptedPlacements = slices.Concat(p.plan.earlier.AcceptedPlacements, later.OtherPlacements)
			later.OtherPlacements = nil
		}
	}
	if p.summary.Records > 0 {
		later.noteTimestamp(p.newestMs)
	}
	for r := range p.reader.copied {
		later.addCopiesOf(r.progress)
	}
	for _, c := range p.reader.cursors {
		later.Partitions[c.partition] = p.advancePartition(c, later.IsComplete)
	}
	return later
}

func (p *pass) advancePartition(c *cursor, isComplete bool) partitionProgress {
	before, passed, missing := p.plan.earlier.Partitions[c.partition], p.reader.passed(c), p.plan.missing[c.partition]
	later := partitionProgress{
		Covered: before.Covered.union(missing.missingIn(passed)), Unfinished: map[string]span{},
		Landmark: chooseLater(before.Landmark, c.findLandmark()),
	}
	maps.Copy(later.Unfinished, before.Unfinished)
	// A run with an earlier --until does not finish the work of another one.
	left := span{passed.First, p.plan.wanted[c.partition].End + p.plan.blocked[c.partition]}
	left.End = max(left.End, before.Unfinished[p.FromText].End)
	isFinished := isComplete && passed.End >= left.End
	if p.accepts(Missing) {
		later.Covered = later.Covered.union(missing)
	} else if len(missing) > 0 {
		left.First, isFinished = min(left.First, missing[0].First), false
	}
	later.Unfinished[p.FromText] = left
	if isFinished {
		delete(later.Unfinished, p.FromText)
	}
	later.First = &left.First
	if began, hasBegun := p.plan.earlier.findBeginning(c.partition); hasBegun && began < left.First {
		later.First = &began
	}
	return later
}
