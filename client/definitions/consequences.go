package definitions

import (
	"fmt"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/placement"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// Consequence is an effect of a plan on records or clients.
type Consequence struct {
	Kind string `json:"kind"`           // retention, keys, deletion, access, own-access or widening
	Name string `json:"name,omitempty"` // a topic or a principal
	Text string `json:"text"`
	// IsHarmful means that records are deleted, keys move, access widens, or a connected client or the caller loses
	// access, or that this is unknown.
	IsHarmful bool `json:"harmful"`
}

func (p *Plan) addConsequence(kind, name string, isHarmful bool, format string, args ...any) {
	p.Consequences = append(p.Consequences, Consequence{kind, name, fmt.Sprintf(format, args...), isHarmful})
}

// CountHarmful returns the number of consequences that an operator must confirm.
func (p *Plan) CountHarmful() (n int) {
	for _, c := range p.Consequences {
		if c.IsHarmful {
			n++
		}
	}
	return n
}

func (p *Plan) assessRetention() {
	var changes []settings.Change
	for _, c := range p.selectChanges(setOverrides, alterCluster, removeOverrides) {
		changes = append(changes, c.alter)
	}
	p.s.RenewTimeout()
	loss := dataloss.AssessTogether(p.s, changes)
	if loss == nil {
		return
	}
	p.Loss = loss
	for _, t := range loss.Topics {
		p.addConsequence("retention", t.Topic, true, "topic %s: the new settings delete %s", t.Topic,
			loss.DescribeTopic(t))
	}
	for _, name := range loss.StartsDeleting {
		p.addConsequence("retention", name, true,
			"topic %s: retention now applies to this compacted topic, which can then lose the latest record of a key",
			name)
	}
	switch {
	case len(loss.Topics) == 0 && len(loss.Unknown) > 0:
		p.addConsequence("retention", "", true, "the new settings delete an unknown number of records%s",
			loss.ReadersClause(""))
	case len(loss.Topics) == 0:
		p.addConsequence("retention", "", false, "the shorter retention deletes no records now")
	}
}

func (p *Plan) assessPartitions() {
	for _, c := range p.selectChanges(addPartitions) {
		p.s.RenewTimeout()
		moves := placement.PredictMoves(p.s, p.current.details[c.Name], c.topic.partitions)
		if moves.IsEmpty {
			continue
		}
		if moves.HasNoKeys {
			p.addConsequence("keys", c.Name, false, "topic %s: its latest records have no keys that could move", c.Name)
			continue
		}
		sample := ""
		if moves.Sampled > 0 {
			sample = fmt.Sprintf("; of its %s, the partitioner %s moves %d",
				humanize.Count(moves.Sampled, "latest key"), moves.Partitioner, len(moves.Keys))
		}
		var examples []string
		for _, key := range moves.Keys[:min(len(moves.Keys), 3)] {
			examples = append(examples, fmt.Sprintf("%.40q", key))
		}
		if len(examples) > 0 {
			sample += ", such as " + strings.Join(examples, ", ")
		}
		p.addConsequence("keys", c.Name, true, "topic %s: about %.0f%% of the keys move to another partition, so a "+
			"consumer may read their new records before the old ones%s", c.Name, 100*moves.Share, sample)
	}
}

func (p *Plan) assessDeletions() {
	var names []string
	for _, c := range p.selectChanges(deleteTopics) {
		names = append(names, c.Name)
	}
	if len(names) == 0 {
		return
	}
	p.s.RenewTimeout()
	offsets, _ := p.s.ResolvePosition(session.EndPosition(), false, names...) // a failure leaves partitions out
	var ranges []dataloss.Range
	var unavailable []ident.PartitionName
	records := map[string]int64{}
	isPartial := map[string]bool{}
	for _, name := range names {
		for _, partition := range slices.Sorted(slices.Values(p.current.details[name].Partitions.Numbers())) {
			id := ident.PartitionName{Topic: name, Partition: partition}
			log, isListed := offsets[name][partition]
			if !isListed || log.Err != nil {
				unavailable = append(unavailable, id)
				isPartial[name] = true
				continue
			}
			ranges = append(ranges, dataloss.Range{PartitionName: id, Start: log.Start, Before: log.End, End: log.End})
			records[name] += log.End - log.Start
		}
	}
	p.s.RenewTimeout()
	loss := dataloss.Assess(p.s, ranges)
	loss.Unknown = append(dataloss.UnknownOffsets(unavailable), loss.Unknown...)
	outlook := dataloss.Preview(p.s, operation.Delete, names...)
	for _, name := range names {
		count := humanize.Count(records[name], "record")
		if isPartial[name] {
			count = "at least " + count
		}
		p.addConsequence("deletion", name, true, "topic %s: its deletion destroys %s%s%s", name, count,
			loss.ReadersClause(name), outlook.UndoClause(name))
	}
}
