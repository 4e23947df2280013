// Command cluster injects faults into a cluster of `chronik serve` processes and accounts for every acknowledged
// record.
//
//	go build -o chronik ./cmd/chronik && go run ./test/chaos/cluster --bin ./chronik --nodes 3 --rounds 20
//
// Producers and a consumer group run throughout. Each round injects one fault, which depends only on the seed and the
// round number. After every round, each acknowledged record must be present exactly once and in order, and no committed
// offset may have regressed. Periodically the nodes are stopped; their replicas must then be identical and their
// directories must pass verification. A failing run keeps the directories and prints the command that repeats the
// round.
//
// Until a fault has destroyed something, the cluster must also become healthy and continue its backup after every
// round, without any command.
//
// With --pairs, a share group also runs. It must skip no record, and deliver none after a confirmed acceptance.
//
// Each round prints one line of JSON, in which silent_ms is the longest time that a partition acknowledged nothing. If
// that exceeds 12 s, the nodes' goroutines, metrics and partition states are saved next to the directories.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// options are the flags.
type options struct {
	bin, dir     string
	nodes        int
	seed         uint64
	from         int // first round
	rounds       int
	limit        time.Duration
	fault        string
	calmMax      time.Duration
	pauseMax     time.Duration
	producers    int
	workers      int
	partitions   int
	bulk         int           // bytes
	pause        time.Duration // between two records of a producer
	every        int
	network      bool
	tls          bool
	pairs        bool
	archive      bool
	disk         string
	restores     int
	restoreTimes int
}

func main() {
	o := &options{}
	flag.StringVar(&o.bin, "bin", "./chronik", "the chronik binary")
	flag.StringVar(&o.dir, "dir", "",
		"directory of the nodes, possibly from an earlier run (default: a temporary directory, removed on success)")
	flag.IntVar(&o.nodes, "nodes", 3, "number of nodes")
	flag.Uint64Var(&o.seed, "seed", uint64(time.Now().UnixNano()), "seed of the faults")
	flag.IntVar(&o.from, "from", 1, "number of the first round; the same seed and round give the same fault")
	flag.IntVar(&o.rounds, "rounds", 20, "number of rounds; 0 means no limit")
	flag.DurationVar(&o.limit, "for", 0, "stop after this time even if rounds are left; 0 means no limit")
	flag.StringVar(&o.fault, "fault", "", "comma-separated faults to inject; default: all of "+
		strings.Join(faultNames(allFaults), ", ")+"; only if named: "+strings.Join(faultNames(timedFaults), ", "))
	flag.BoolVar(&o.network, "network", false, "give each node a network namespace and add the faults "+
		strings.Join(faultNames(networkFaults), ", ")+"; needs root and iproute2")
	flag.BoolVar(&o.pairs, "pairs", false,
		"draw two faults for each round, while replicas are reassigned and records are deleted and compacted")
	flag.BoolVar(&o.archive, "archive", false, "archive the cluster to a directory")
	flag.BoolVar(&o.tls, "tls", false, "use TLS between the nodes")
	flag.DurationVar(&o.pauseMax, "pause-max", 30*time.Second, "longest time for which a node is stopped with SIGSTOP")
	flag.DurationVar(&o.calmMax, "calm-max", 1500*time.Millisecond, "longest time without a fault before a round")
	flag.IntVar(&o.producers, "producers", 6, "number of producers")
	flag.IntVar(&o.workers, "workers", 3, "number of clients for each of the two transactional workloads")
	flag.IntVar(&o.partitions, "partitions", 6, "partitions of the topic")
	flag.DurationVar(&o.pause, "pause", 5*time.Millisecond, "pause of a producer between two records")
	flag.IntVar(&o.bulk, "bulk", 0,
		"bytes of padding per record; records are then sent in bursts, whose batches bypass the WAL")
	flag.IntVar(&o.every, "compare-every", 5,
		"stop all nodes and compare their directories after every Nth round (and at the end)")
	flag.StringVar(&o.disk, "disk", "",
		"ext4 or xfs: give each node its own file system, cut its power at every kill, and add the faults "+
			strings.Join(faultNames(diskFaults), ", ")+"; needs root")
	flag.IntVar(&o.restores, "restores", 0,
		"archive the cluster, and at the end restore this many random points and compare them with its logs")
	flag.IntVar(&o.restoreTimes, "restore-times", 0, "archive the cluster to a store that fails while topics are "+
		"created, emptied, purged and replaced, and at the end restore this many random times")
	flag.Parse()
	if err := o.run(); err != nil {
		fmt.Fprintln(os.Stderr, "cluster: FAILED:", err)
		os.Exit(1)
	}
}

func (o *options) run() (err error) {
	faults, err := selectFaults(o.fault, o.network, o.disk != "")
	if err != nil {
		return err
	}
	if o.pairs {
		if o.fault != "" || o.network || o.disk != "" || o.nodes < 3 {
			return errors.New("--pairs needs three nodes or more, and excludes --fault, --network and --disk")
		}
		faults = []fault{{"pair", injectPair}}
	}
	if o.network && o.disk != "" {
		return errors.New(
			"--network and --disk cannot be combined: each namespace would keep the disks of all nodes mounted")
	}
	if o.network && os.Getenv(namespaceEnv) == "" {
		return runInNamespaces(o.nodes)
	}
	if o.disk != "" && os.Getenv(mountsEnv) == "" {
		return reexec(mountsEnv+"=own", "unshare", "--mount", "--propagation", "private")
	}
	if o.bin, err = filepath.Abs(o.bin); err != nil {
		return err
	}
	keep := o.dir != ""
	if !keep {
		if o.dir, err = os.MkdirTemp("", "cluster"); err != nil {
			return err
		}
	}
	fmt.Printf("cluster: %d nodes, seed %d, %s\n", o.nodes, o.seed, o.dir)
	p := &program{options: o, faults: faults, began: time.Now()}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	defer context.AfterFunc(ctx, func() { // no node may outlive this process
		_ = p.killAll()
		fmt.Fprintln(os.Stderr, "cluster: interrupted; directories are kept in", o.dir)
		os.Exit(1)
	})()
	if err := p.start(ctx); err != nil {
		return errors.Join(fmt.Errorf("start: %w (directories and logs are kept in %s)", err, o.dir), p.killAll())
	}
	for p.round = o.from; (o.rounds == 0 || p.round < o.from+o.rounds) &&
		(o.limit == 0 || time.Since(p.began) < o.limit); p.round++ {
		if err := p.runRound(ctx); err != nil {
			return errors.Join(fmt.Errorf("round %d: %w\n%s", p.round, err, p.repeatInstructions()), p.killAll())
		}
	}
	if err := p.finish(ctx); err != nil {
		return errors.Join(fmt.Errorf("at the end: %w\n%s", err, p.repeatInstructions()), p.killAll())
	}
	if !keep && !p.stalled {
		return os.RemoveAll(o.dir)
	}
	return nil
}

// repeatInstructions returns the command that repeats the failed round, and the location of the kept directories.
func (p *program) repeatInstructions() string {
	o := p.options
	from := max(o.from, p.round-1)
	line := fmt.Sprintf("go run ./test/chaos/cluster --bin %s --nodes %d --seed %d --from %d --rounds %d "+
		"--compare-every %d --pause-max %v", o.bin, o.nodes, o.seed, from, p.round-from+1, o.every, o.pauseMax)
	if o.fault != "" {
		line += " --fault " + o.fault
	}
	if o.network {
		line += " --network"
	}
	if o.pairs {
		line += " --pairs"
	}
	if o.restores > 0 {
		line += fmt.Sprint(" --restores ", o.restores)
	}
	if o.restoreTimes > 0 {
		line += fmt.Sprint(" --restore-times ", o.restoreTimes, " --calm-max ", o.calmMax)
	}
	if o.archive {
		line += " --archive"
	}
	if o.tls {
		line += " --tls"
	}
	if o.disk != "" {
		line += " --disk " + o.disk
	}
	kept := "directories and logs are kept in " + o.dir
	if o.disk != "" {
		kept += "; each node's directory is on its disk: mount -o loop " + filepath.Join(o.dir, "node1", "disk.img") +
			" /mnt"
	}
	return fmt.Sprintf("to repeat it: %s\n%s", line, kept)
}

// printSummary prints the results of a successful run.
func (p *program) printSummary() {
	var all []time.Duration
	names := make([]string, 0, len(p.ackGaps))
	for name, of := range p.ackGaps {
		names = append(names, name)
		all = append(all, of...)
	}
	slices.Sort(names)
	for _, name := range names {
		of := p.ackGaps[name]
		fmt.Printf("cluster: %s: %d rounds, longest acknowledgement gap of a partition: median %d ms, p99 %d ms\n",
			name, len(of), quantile(of, 50).Milliseconds(), quantile(of, 99).Milliseconds())
	}
	if p.share != nil {
		fmt.Printf("cluster: share group: %d acceptances confirmed, 0 records lost, 0 delivered after a confirmed "+
			"acceptance\n", p.share.Confirmed())
	}
	fmt.Printf("cluster: %d faults on %d nodes, %d records acknowledged, 0 lost, 0 invented, 0 duplicated, 0 "+
		"reordered; %d commits, none regressed; %d comparisons of all replicas\n",
		len(all), p.options.nodes, p.ledger.Acked(), p.consumer.Commits(), p.compared)
}

// quantile returns the given percentile by the nearest-rank method.
func quantile(all []time.Duration, percent int) time.Duration {
	sorted := slices.Sorted(slices.Values(all))
	if len(sorted) == 0 {
		return 0
	}
	return sorted[(len(sorted)*percent+99)/100-1]
}
