package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// A fault disrupts some nodes. inject returns when the fault is over, except that it may leave nodes down for the
// caller to restart.
type fault struct {
	name   string
	inject func(context.Context, *program) (victims string, err error)
}

var allFaults = []fault{
	{"kill-leader", func(ctx context.Context, p *program) (string, error) { return p.killOne(p.randomLeader(ctx)) }},
	{"kill-controller", func(ctx context.Context, p *program) (string, error) { return p.killOne(p.controller(ctx)) }},
	{"kill-random", func(_ context.Context, p *program) (string, error) { return p.killOne(p.randomNode(), nil) }},
	{"kill-most", func(_ context.Context, p *program) (string, error) { return p.killSeveral(len(p.nodes)/2 + 1) }},
	{"kill-all", func(_ context.Context, p *program) (string, error) { return p.killSeveral(len(p.nodes)) }},
	{"pause-leader", func(ctx context.Context, p *program) (string, error) { return p.pauseNode(p.randomLeader(ctx)) }},
	{"pause-random", func(_ context.Context, p *program) (string, error) { return p.pauseNode(p.randomNode(), nil) }},
	{"restart-each", rollingRestart},
	{"return-majority", returnMajority},
	{"restart-without-store", restartWithoutStore},
	{"rename-directories", renameDirectories},
	{"lower-retention", lowerRetention},
	{"damage-log", damageFault("damage-log")},
	{"damage-small", damageFault("damage-small")},
	{"damage-journal", damageFault("damage-journal")},
	{"damage-checkpoint", damageFault("damage-checkpoint")},
	{"damage-raft", damageFault("damage-raft")},
	{"damage-directory", damageFault("damage-directory")},
	{"damage-live", damageLive},
	{"damage-all", damageAll},
	{"wipe-disk", wipeDisk},
	{"burn-most", wipeMajority},
	{"old-disk", oldDisk},
}

func faultNames(of []fault) []string {
	names := make([]string, len(of))
	for i, f := range of {
		names[i] = f.name
	}
	return names
}

// selectFaults returns the faults that --fault selects. Network faults need --network, and disk faults need --disk.
func selectFaults(list string, network, disk bool) ([]fault, error) {
	all := slices.Clone(allFaults)
	if network {
		all = append(all, networkFaults...)
	}
	if disk {
		all = append(all, diskFaults...)
	}
	if list == "" {
		return all, nil
	}
	all = append(all, timedFaults...)
	var some []fault
	for _, name := range strings.Split(list, ",") {
		i := slices.Index(faultNames(all), name)
		if i < 0 {
			return nil, fmt.Errorf("unknown fault %q; choose from %s", name, strings.Join(faultNames(all), ", "))
		}
		some = append(some, all[i])
	}
	return some, nil
}

func (p *program) randomNode() *member { return p.nodes[p.rng.IntN(len(p.nodes))] }

func (p *program) byID(id int32) (*member, error) {
	for _, n := range p.nodes {
		if n.id == id {
			return n, nil
		}
	}
	return nil, fmt.Errorf("the metadata names node %d, which is not in this cluster", id)
}

// randomLeader returns the leader of a random partition.
func (p *program) randomLeader(ctx context.Context) (*member, error) {
	part := int32(p.rng.IntN(p.options.partitions))
	meta, err := p.adm.Metadata(ctx, topicName)
	if err != nil {
		return nil, err
	}
	return p.byID(meta.Topics[topicName].Partitions[part].Leader)
}

func (p *program) controller(ctx context.Context) (*member, error) {
	meta, err := p.adm.BrokerMetadata(ctx)
	if err != nil {
		return nil, err
	}
	return p.byID(meta.Controller)
}

// killOne kills a node and leaves it down for a while, so that the cluster fails over.
func (p *program) killOne(n *member, err error) (string, error) {
	if err != nil {
		return "", err
	}
	err = p.kill(n)
	time.Sleep(p.randomDuration(500*time.Millisecond, 6*time.Second))
	return fmt.Sprint(n.id), err
}

// killSeveral kills count nodes simultaneously or in quick succession.
func (p *program) killSeveral(count int) (string, error) {
	gap := time.Duration(p.rng.IntN(3)) * p.randomDuration(0, 300*time.Millisecond)
	var errs []error
	var ids []string
	var victims []*member
	for _, i := range p.rng.Perm(len(p.nodes))[:count] {
		victims = append(victims, p.nodes[i])
		ids = append(ids, fmt.Sprint(p.nodes[i].id))
	}
	if gap == 0 {
		return strings.Join(ids, ","), p.kill(victims...)
	}
	for _, n := range victims {
		errs = append(errs, p.kill(n))
		time.Sleep(gap)
	}
	return strings.Join(ids, ","), errors.Join(errs...)
}

// pauseNode suspends a node for a while. Its connections stay open, and it resumes with stale state.
func (p *program) pauseNode(n *member, err error) (string, error) {
	if err != nil {
		return "", err
	}
	if err := n.Pause(); err != nil {
		return "", err
	}
	time.Sleep(p.randomDuration(min(time.Second, p.options.pauseMax), p.options.pauseMax))
	return fmt.Sprint(n.id), n.Resume()
}

// rollingRestart restarts the nodes one at a time, waiting for a healthy cluster after each.
func rollingRestart(ctx context.Context, p *program) (string, error) {
	var ids []string
	for _, i := range p.rng.Perm(len(p.nodes)) {
		n := p.nodes[i]
		ids = append(ids, fmt.Sprint(n.id))
		if err := p.stop(n); err != nil {
			return "", err
		}
		if err := p.startAll(n); err != nil {
			return "", err
		}
		if err := p.waitHealthy(ctx); err != nil {
			return "", fmt.Errorf("after the restart of node %d: %w", n.id, err)
		}
	}
	return strings.Join(ids, ","), nil
}

// wipeDisk erases a node's disk, so that it must copy everything from the other nodes.
func wipeDisk(_ context.Context, p *program) (string, error) {
	if len(p.nodes) < 3 { // there is no other replica, or no quorum without this node
		return p.killOne(p.randomNode(), nil)
	}
	n := p.randomNode()
	id, err := p.killOne(n, nil)
	if err != nil {
		return id, err
	}
	return id, os.RemoveAll(n.Dir)
}
