package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// The faults of this file are ordinary events, which destroy nothing. After such a fault, `cluster status` must report
// a healthy cluster and the backup must catch up, without any command.

// destructiveFaults are the prefixes of the faults after which a cluster may ask for an operator.
var destructiveFaults = []string{"damage-", "wipe-", "burn-", "old-disk", "pair"}

func (f fault) isDestructive() bool {
	return slices.ContainsFunc(destructiveFaults, func(prefix string) bool { return strings.HasPrefix(f.name, prefix) })
}

// checkUnattended fails if the cluster needs an operator, or if its backup does not run. What a destructive fault has
// caused may last, so it checks nothing after the first one.
func (p *program) checkUnattended() error {
	// The workload of --restore-times breaks the store by itself, and awaits the backup at its end.
	if p.hasDestroyed || p.timeline != nil {
		return nil
	}
	flags := []string{"--bootstrap", strings.Join(p.seeds, ","), "--wait", recoveryTimeout.String()}
	if err := p.chronik(append([]string{"cluster", "status"}, flags...)...); err != nil {
		return fmt.Errorf("the cluster needs an operator, although nothing was destroyed: %w", err)
	}
	if !p.options.hasArchive() {
		return nil
	}
	if err := p.chronik(append([]string{"archive", "status"}, flags...)...); err != nil {
		return fmt.Errorf("the backup does not run, although nothing was destroyed: %w", err)
	}
	return nil
}

// stopInTurn stops all nodes cleanly, in a random order.
func (p *program) stopInTurn() (order string, _ error) {
	var ids []string
	for _, i := range p.rng.Perm(len(p.nodes)) {
		ids = append(ids, fmt.Sprint(p.nodes[i].id))
		if err := p.stop(p.nodes[i]); err != nil {
			return "", err
		}
		time.Sleep(p.randomDuration(0, time.Second))
	}
	return strings.Join(ids, ","), nil
}

// endAll stops all nodes in turn, or kills them at once.
func (p *program) endAll() (string, error) {
	if p.rng.IntN(3) > 0 {
		return p.stopInTurn()
	}
	return "all", p.kill(p.nodes...)
}

// startAndRequireService starts nodes, and waits until every partition acknowledges records again.
func (p *program) startAndRequireService(nodes ...*member) error {
	ended := time.Now()
	if err := p.startAll(nodes...); err != nil {
		return err
	}
	for ; ; time.Sleep(20 * time.Millisecond) {
		// The clients may get the last responses a moment after the nodes have ended.
		gap, partition := p.ledger.CurrentAckGap()
		if gap+time.Second < time.Since(ended) {
			return nil
		}
		if time.Since(ended) > recoveryTimeout {
			status, _ := exec.Command(p.options.bin, "cluster", "status", "--bootstrap",
				strings.Join(p.seeds, ",")).CombinedOutput() // its exit code adds nothing
			return fmt.Errorf("partition %d takes no write within %v:\n%s", partition, recoveryTimeout, status)
		}
	}
}

// returnMajority stops all nodes cleanly, and requires service from all but one.
//
// It does not kill them, because no set of processes dies at one instant. The last ones may have shrunk the ISR, and a
// leader that has crashed waits for its witness.
func returnMajority(_ context.Context, p *program) (string, error) {
	order, err := p.stopInTurn()
	if err != nil || len(p.nodes) < 3 {
		return order, err
	}
	absent := p.randomNode()
	returning := slices.DeleteFunc(slices.Clone(p.nodes), func(n *member) bool { return n == absent })
	return fmt.Sprint(order, " without ", absent.id), p.startAndRequireService(returning...)
}

// restartWithoutStore restarts all nodes while the directory of the archive is away, as if it were not mounted.
func restartWithoutStore(_ context.Context, p *program) (string, error) {
	victims, err := p.endAll()
	if err != nil || !p.options.hasArchive() || p.timeline != nil {
		return victims, err
	}
	dir := p.options.archiveDir()
	if err := os.Rename(dir, dir+".away"); err != nil {
		return "", err
	}
	return victims, errors.Join(p.startAndRequireService(p.nodes...), os.Rename(dir+".away", dir))
}

// renameDirectories stops all nodes, and starts them with other names of their data directories. It then does the same
// with the original names, which the other faults and a later run expect.
func renameDirectories(_ context.Context, p *program) (string, error) {
	const suffix = "-renamed"
	victims, err := p.stopInTurn()
	for _, n := range p.nodes {
		err = errors.Join(err, os.Rename(n.Dir, n.Dir+suffix))
		n.Settings = append(n.Settings, "log.dirs="+n.Dir+suffix)
	}
	if err == nil {
		err = p.startAndRequireService(p.nodes...)
	}
	if err == nil {
		err = p.checkUnattended()
	}
	if err == nil {
		_, err = p.stopInTurn()
	}
	if err != nil {
		return victims, err
	}
	for _, n := range p.nodes {
		err = errors.Join(err, os.Rename(n.Dir+suffix, n.Dir))
		n.Settings = n.Settings[:len(n.Settings)-1]
	}
	return victims, err
}

// lowerRetention restarts all nodes with a limit on the size of partitions that is lower than before, and deletes
// nothing.
func lowerRetention(_ context.Context, p *program) (string, error) {
	for _, n := range p.nodes {
		n.Settings = append(n.Settings, fmt.Sprint("log.retention.bytes=", 1<<40-p.round))
	}
	return p.endAll()
}
