package clusterplan

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/followup"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// followUp returns what the running nodes must do after the plan, or nil if there is nothing.
func (p *planner) followUp(ctx context.Context, attempt string) *followup.Work {
	w := &followup.Work{
		Plan: p.ID, Attempt: attempt, Created: time.Now().UTC(), Lost: p.choice.Lost,
		ArchiveManifest: p.archiveManifest, WithoutArchive: p.choice.WithoutArchive, Claims: p.listClaims(attempt),
		DropsBranch: p.hasDroppedBranch(),
	}
	if p.recovery != nil {
		w.Epoch = p.recovery.Epoch
	}
	for _, n := range p.nodes {
		w.Epoch = max(w.Epoch, n.RecoveryEpoch)
		w.Nodes = append(w.Nodes, n.id())
	}
	for _, e := range where(p.partitions, func(e *partitionEvidence) bool { return e.layout != nil }) {
		promise := e.result.Promise()
		promise.LeaderEpoch = e.layout.LeaderEpoch
		// A node that has gone back to before the creation of its replica has no copy to show that.
		promise.SawNoRollback = promise.SawNoRollback && !slices.ContainsFunc(p.nodes, (*plannedNode).hasGoneBack)
		promise.HasHoles = e.isDamaged
		promise.SetAsideOn = e.setAsideOn
		w.Partitions = append(w.Partitions, promise)
	}
	if !w.HasTasks() && len(w.Claims) == 0 {
		return nil
	}
	if earlier := p.survey.findFollowUp(ctx); earlier != nil {
		w.Succeed(earlier)
	}
	return w
}

// findFollowUp returns the newest follow-up that a node has stored, or nil.
func (s *survey) findFollowUp(ctx context.Context) (newest *followup.Work) {
	for _, n := range where(s.nodes, func(n *node) bool { return n.HasFollowUp }) {
		r, err := n.ask(ctx, &request{Op: opReadFollowUp})
		if err != nil || r.FollowUp == nil {
			continue
		}
		if newest == nil || r.FollowUp.IsNewerThan(newest) {
			newest = r.FollowUp
		}
	}
	return newest
}

// addPromises adds an unfinished plan as a lower bound. A disk that it has counted may be gone since.
func (p *planner) addPromises(ctx context.Context, all []*partitionEvidence) {
	w := p.survey.findFollowUp(ctx)
	if w == nil {
		return
	}
	isUnread := func(id int32) bool {
		return p.find(id) == nil && !slices.Contains(p.choice.Lost, id) && p.image.Brokers[id] != nil
	}
	promises := w.IndexPromises()
	for _, e := range all {
		if e.layout == nil || e.topic.Mirror.IsFed() {
			continue
		}
		promise, isStated := promises[e.want.ID()]
		if isStated {
			e.consent.Plan = &promise
		}
		// A count does not see the files that were set aside.
		if promise.SetAsideOn == nil && !slices.ContainsFunc(e.layout.Replicas, isUnread) {
			e.Committed = promise.KeptEnd
		}
	}
}

// listKept returns those of the counted partitions that keep what a follow-up has promised.
func (p *planner) listKept(w *followup.Work) (kept []ident.PartitionName) {
	promises := w.IndexPromises()
	for _, e := range p.partitions {
		promise, isStated := promises[e.want.ID()]
		// A count does not see the files that were set aside. Their node leads only once it has read them.
		awaitsSetAside := promise.SetAsideOn != nil && e.layout != nil && e.layout.Leader < 0
		result := inventory.Resolve(e.Evidence, inventory.Consent{Plan: &promise})
		keepsPromise := isStated && result.IsAsPlanned
		if !result.MayLose() || keepsPromise || awaitsSetAside {
			kept = append(kept, e.PartitionName)
		}
	}
	return kept
}

// planStartOnly handles stopped nodes whose files need no repair, but whose partitions lack records.
func (p *planner) planStartOnly(ctx context.Context) {
	if !p.isOffline || p.hasSteps() || len(p.Loss.Partitions) == 0 {
		return
	}
	switch w := p.survey.findFollowUp(ctx); {
	case len(p.Loss.Topics) == 0:
		p.AwaitsStart = true
		p.Diagnosis = "The nodes copy the missing records when they start."
	case w != nil && len(p.listKept(w)) == len(p.partitions):
		p.AwaitsStart = true
		p.Diagnosis = fmt.Sprintf("Plan %s is applied, and the nodes finish it when they start.", w.Plan)
		p.Loss = inventory.Sum(nil)
	default:
		p.needsConsent = true
		p.Diagnosis = "The nodes start, but some partitions have no complete copy."
		p.Next = []string{}
	}
}

// shareFollowUp gives the follow-up to the serving nodes that this wait has not given it to, and reports whether all
// have it.
func (w *serviceWait) shareFollowUp(ctx context.Context, nodes []*node) bool {
	for _, n := range nodes {
		if w.work == nil || n.Service == nil || w.informed[n.Row.Process] {
			continue
		}
		if _, err := n.ask(ctx, &request{Op: opStoreFollowUp, FollowUp: w.work}); err != nil {
			return false
		}
		w.informed[n.Row.Process] = true
	}
	return true
}

// confirmLoss returns those of some stalled partitions whose loss the operator has accepted. It counts their copies
// again, because a disk may have failed since the plan was made.
func (w *serviceWait) confirmLoss(ctx context.Context, s *survey, due []ident.PartitionName) []ident.PartitionName {
	isNamed := func(tp ident.PartitionName) bool {
		_, isFound := slices.BinarySearchFunc(w.goal.MayLose, tp, ident.PartitionName.Compare)
		return isFound
	}
	if w.work == nil {
		return where(due, isNamed) // a plan that an earlier release has stored has no follow-up
	}
	p := w.newPlanner(s, Choice{Lost: w.work.Lost, WithoutArchive: w.work.WithoutArchive})
	p.isRecount = true
	if p.loadImage(ctx) != nil {
		return nil
	}
	promises := w.work.IndexPromises()
	// Any partition may turn out to wait for a lost node as its only witness. An unknown loss covers that.
	coversWitnesses := len(w.work.Lost) > 0 && w.order.AcceptLoss != nil && *w.order.AcceptLoss == finding.LossUnknown
	for _, tp := range due {
		// A topic changes its name when it enters or leaves the trash.
		if t := p.image.StoredTopic(tp.Topic); t != nil {
			_, isPromised := promises[ident.TopicPartition{TopicID: t.ID, Partition: tp.Partition}]
			if isPromised || isNamed(tp) || coversWitnesses {
				p.tally.addNames(tp)
			}
		}
	}
	if p.countCopies(ctx) != nil {
		return nil
	}
	if p.archiveFailure != "" {
		w.stalledSince = time.Time{}
	}
	return p.listKept(w.work)
}

// followUpPatience is how long a command waits for the last part of a follow-up, which the nodes also do without it.
const followUpPatience = 30 * time.Second

// finishFollowUp has the nodes do their parts, and returns what remains, or "".
func (w *serviceWait) finishFollowUp(ctx context.Context, nodes []*node) (waiting string) {
	if w.work == nil {
		return ""
	}
	var repairing []string
	w.remainder = ""
	for _, n := range nodes {
		r, err := n.ask(ctx, &request{Op: opDoFollowUp, Attempt: w.work.Attempt})
		if err != nil {
			w.remainder = err.Error()
			continue
		}
		w.remainder = cmp.Or(w.remainder, r.Remainder.Other)
		for _, tp := range r.Remainder.Repairing {
			repairing = append(repairing, tp.String())
		}
	}
	if len(repairing) > 0 {
		slices.Sort(repairing)
		return "the repair of " + humanize.FirstFew(slices.Compact(repairing), maxListed)
	}
	isPending, err := w.checkOutcome(ctx, nodes)
	if err != nil {
		return "the check of the kept records: " + err.Error()
	}
	if isPending {
		w.remainder = cmp.Or(w.remainder, "the check of the kept records")
	}
	if w.remainder == "" && len(w.homeless)+len(w.unconfirmed) == 0 {
		// A node that misses this request ends the follow-up by itself.
		for _, n := range nodes {
			_, _ = n.ask(ctx, &request{Op: opEndFollowUp, Attempt: w.work.Attempt})
		}
		return ""
	}
	if w.finishingSince.IsZero() {
		w.finishingSince = time.Now()
	}
	if w.goal.HasLostNodes || time.Since(w.finishingSince) > followUpPatience {
		return ""
	}
	return w.remainder
}
