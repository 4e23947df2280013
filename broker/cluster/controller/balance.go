package controller

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

const (
	balanceInterval      = time.Second
	preferredLeaderDelay = 10 * time.Second // how long a preferred leader must be in sync before it is elected
	maxBalanceBatch      = 50               // preferred leader elections in one command
	maxDiskFullBatch     = 1000             // elections in one command when leaders have full disks
)

// balancer tracks how long preferred leaders have been eligible for partitions that other replicas lead.
type balancer struct {
	lastRun       time.Time
	eligibleSince map[electionTarget]time.Time
	balanced      *metadata.Image // an image that allows no election, whichever disks are full
}

// electionTarget identifies a possible preferred leader election. It includes the broker epoch and the leader epoch, so
// the waiting time starts over after a restart or another election.
type electionTarget struct {
	topic       [16]byte
	partition   int
	node        int32
	brokerEpoch int64
	leaderEpoch int32
}

// dueElections returns at most maxBalanceBatch elections, for partitions whose preferred leader has been in sync and
// has had disk space for preferredLeaderDelay.
func (b *balancer) dueElections(image *metadata.Image, full func(int32) bool, now time.Time) []*metapb.Election {
	if image == b.balanced {
		return nil
	}
	b.balanced = image
	// The map is rebuilt on every run, so a replica that stops being eligible starts its wait again.
	since := map[electionTarget]time.Time{}
	var ready []electionTarget
	for _, t := range image.TopicsByID {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			preferred := p.Replicas[0]
			// Partitions without a leader and partitions that are being reassigned are left alone.
			if p.Leader < 0 || p.Leader == preferred || len(p.Target) > 0 ||
				image.CheckLeader(p, preferred, false) != nil {
				continue
			}
			b.balanced = nil
			if full(preferred) {
				continue
			}
			at := electionTarget{t.ID, i, preferred, image.Brokers[preferred].Epoch, p.LeaderEpoch}
			first, known := b.eligibleSince[at]
			if !known {
				first = now
			}
			since[at] = first
			if now.Sub(first) >= preferredLeaderDelay {
				ready = append(ready, at)
			}
		}
	}
	b.eligibleSince = since
	// Map iteration is random. Sorting makes the choice of the batch deterministic.
	slices.SortFunc(ready, func(x, y electionTarget) int {
		return cmp.Or(bytes.Compare(x.topic[:], y.topic[:]), cmp.Compare(x.partition, y.partition))
	})
	var list []*metapb.Election
	for _, at := range ready[:min(len(ready), maxBalanceBatch)] {
		list = append(list, &metapb.Election{TopicId: at.topic[:], Partition: uint32(at.partition), NodeId: at.node})
	}
	return list
}

// rebalanceLeaders runs preferred leader elections, a few partitions at a time. Without them, one node would lead every
// partition after a rolling restart.
func (c *Controller) rebalanceLeaders(image *metadata.Image) {
	now := time.Now()
	if now.Sub(c.balancer.lastRun) < balanceInterval || !c.opts.AutoRebalance() {
		return
	}
	c.balancer.lastRun = now
	list := c.balancer.dueElections(image, c.opts.IsDiskFull, now)
	if len(list) == 0 {
		return
	}
	if moved, err := c.electLeaders(list); err != nil {
		c.opts.Logger.Warn("preferred leader election failed; retrying", "error", err)
	} else {
		c.opts.Logger.Info("elected preferred leaders", "partitions", moved)
	}
}

// electLeaders proposes elections and returns how many of them succeeded.
func (c *Controller) electLeaders(list []*metapb.Election) (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), proposalTimeout)
	defer cancel()
	r, err := c.opts.Propose(ctx, &metapb.ElectLeaders{Partitions: list, MinIsr: c.opts.MinISR()})
	return len(list) - len(r.Rejected), err
}

// moveLeadersOffFullDisks moves the leadership of partitions whose leader has a full disk to the first in-sync replica
// that has space. If there is none, the leader stays.
func (c *Controller) moveLeadersOffFullDisks(image *metadata.Image) {
	full := map[int32]bool{}
	for id := range image.Brokers {
		if c.opts.IsDiskFull(id) {
			full[id] = true
		}
	}
	if len(full) == 0 {
		return
	}
	var list []*metapb.Election
	for _, t := range image.TopicsByID {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if !full[p.Leader] || len(list) == maxDiskFullBatch {
				continue
			}
			canLead := func(n int32) bool { return !full[n] && image.CheckLeader(p, n, false) == nil }
			if at := slices.IndexFunc(p.Replicas, canLead); at >= 0 {
				list = append(list, &metapb.Election{TopicId: t.ID[:], Partition: uint32(i), NodeId: p.Replicas[at]})
			}
		}
	}
	if len(list) == 0 {
		return
	}
	if moved, err := c.electLeaders(list); err != nil {
		c.opts.Logger.Warn("could not move leadership off nodes with full disks; retrying", "error", err)
	} else {
		c.opts.Logger.Warn("moved leadership off nodes with full disks", "partitions", moved)
	}
}
