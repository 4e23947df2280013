package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/test/support/harness/ledger"
	"chronik.dev/chronik/test/support/harness/node"
	"chronik.dev/chronik/test/support/testenv"
)

// settingsFile stores the output of init-config for later runs on the same directory.
const settingsFile = "cluster.json"

// configureNodes creates the nodes' configuration files, or loads those of an earlier run.
func (p *program) configureNodes() error {
	o := p.options
	path := filepath.Join(o.dir, settingsFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		text, err = p.initConfig()
		if err == nil {
			err = os.WriteFile(path, text, 0o644)
		}
	}
	if err != nil {
		return err
	}
	var doc struct {
		Data struct {
			Bootstrap string `json:"bootstrap"`
			Nodes     []struct {
				ID     int32  `json:"node_id"`
				Config string `json:"config"`
				Data   string `json:"data_dir"`
				Kafka  string `json:"kafka"`
				Admin  string `json:"admin"`
			} `json:"nodes"`
		} `json:"data"`
	}
	if err := json.Unmarshal(text, &doc); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	o.nodes = len(doc.Data.Nodes)
	p.seeds = strings.Split(doc.Data.Bootstrap, ",")
	for i, n := range doc.Data.Nodes {
		log, err := openNodeLog(o.dir, n.ID)
		if err != nil {
			return err
		}
		p.nodes = append(p.nodes, &member{
			id: n.ID, down: true, Node: node.Node{
				Bin: o.bin, Config: n.Config, Dir: n.Data, Listen: n.Kafka, Admin: n.Admin, Log: log,
			},
		})
		if o.network {
			p.nodes[i].Namespace = namespaceName(os.Getenv(namespaceEnv), i)
		}
		if err := p.nodes[i].mount(o.disk); err != nil {
			return err
		}
	}
	return nil
}

// initConfig runs `chronik cluster init-config` on free ports and appends the settings for small files.
func (p *program) initConfig() ([]byte, error) {
	o := p.options
	port, reservation, err := testenv.ReservePorts(3 * o.nodes)
	if err != nil {
		return nil, err
	}
	p.ports = reservation
	cmd := exec.Command(o.bin, "cluster", "init-config", "--dir", o.dir, "--nodes", fmt.Sprint(o.nodes), "--base-port",
		fmt.Sprint(port), fmt.Sprintf("--tls=%t", o.tls), "-o", "json")
	text, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%v: %w", cmd.Args, err)
	}
	if o.network {
		owns := make([][]string, o.nodes)
		for i := range owns {
			for kind := range 3 { // Kafka, admin, peers
				owns[i] = append(owns[i], fmt.Sprintf("127.0.0.1:%d", port+kind*o.nodes+i))
			}
		}
		if text, err = rewriteAddresses(o.dir, text, owns); err != nil {
			return nil, err
		}
	}
	files, err := filepath.Glob(filepath.Join(o.dir, "node*", "chronik.properties"))
	settings := node.SmallFiles
	if o.pairs {
		settings = slices.Concat(settings, churnSettings, ledger.ShareSettings)
	}
	if o.pairs || o.restoreTimes > 0 { // few partitions make a resync and a restore fast
		settings = slices.Concat(settings,
			[]string{"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3"})
	}
	if o.hasArchive() {
		settings = slices.Concat(settings, []string{"chronik.archive.url=" + o.archiveDir()})
		err = errors.Join(err, os.MkdirAll(o.archiveDir(), 0o755))
	}
	for _, path := range files {
		f, openErr := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
		if openErr != nil {
			return nil, openErr
		}
		_, writeErr := fmt.Fprintf(f, "\n# Frequent segment rolls and checkpoints.\n%s\n", strings.Join(settings, "\n"))
		err = errors.Join(err, writeErr, f.Close())
	}
	return text, err
}

// startAll starts the nodes that are down concurrently, because none becomes ready before there is a quorum.
func (p *program) startAll(nodes ...*member) error {
	return node.InParallel(nodes, func(n *member) error {
		if !n.down {
			return nil
		}
		_, err := n.Start()
		if err != nil {
			return fmt.Errorf("node %d: %w", n.id, err)
		}
		n.down, n.damaged = false, false
		return nil
	})
}

// kill kills nodes with SIGKILL. With --disk, it cuts the power of their disks first.
func (p *program) kill(nodes ...*member) error {
	return node.InParallel(nodes, func(n *member) error {
		if n.down {
			return nil
		}
		n.down = true
		if err := n.cutPower(); err != nil {
			return err
		}
		// a node may exit by itself only when its disk loses power
		if err := n.Kill(); errors.Is(err, os.ErrProcessDone) && n.disk == nil {
			_, why := n.WaitExit(time.Second)
			return fmt.Errorf("node %d had already exited: %s", n.id, why)
		} else if err != nil && !errors.Is(err, os.ErrProcessDone) {
			return err
		}
		return n.restorePower()
	})
}

// killAll kills all nodes at the end of a failed run.
func (p *program) killAll() error {
	for _, n := range p.nodes {
		if n.disk != nil {
			_ = n.disk.Thaw() // a process that is blocked on a frozen disk cannot exit
		}
	}
	_ = p.kill(p.nodes...) // a node that exited by itself has logged the reason
	return nil
}

// stop shuts a node down with SIGTERM.
func (p *program) stop(n *member) error {
	n.down = true
	if err := n.Stop(); err != nil {
		return fmt.Errorf("clean stop of node %d: %w", n.id, err)
	}
	return nil
}

// verifyAndRestart runs `wal verify` on the nodes that are down and were not damaged on purpose, and restarts all that
// are down. Exit code 4, a torn write, is normal after a kill.
func (p *program) verifyAndRestart() error {
	err := node.InParallel(p.nodes, func(n *member) error {
		if _, err := os.Stat(n.Dir); !n.down || n.damaged || errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if code, out := n.Verify(); code != 0 && code != 4 {
			return fmt.Errorf("wal verify of node %d exits %d:\n%s", n.id, code, out)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return p.startAll(p.nodes...)
}

// waitHealthy waits until every node is up and every partition has a leader and a full ISR.
func (p *program) waitHealthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	var missing string
	for {
		if missing = p.healthProblem(ctx); missing == "" {
			return nil
		}
		for _, n := range p.nodes {
			if ended, why := n.WaitExit(0); ended {
				n.down = true
				return fmt.Errorf("node %d exited by itself: %s", n.id, why)
			}
		}
		if ctx.Err() != nil {
			return fmt.Errorf("the cluster is not healthy after %v: %s", recoveryTimeout, missing)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// healthProblem returns one reason why the cluster is not healthy, or "".
func (p *program) healthProblem(ctx context.Context) string {
	meta, err := p.adm.Metadata(ctx)
	if err != nil {
		return err.Error()
	}
	if len(meta.Brokers) < len(p.nodes) {
		return fmt.Sprintf("%d of %d nodes are listed", len(meta.Brokers), len(p.nodes))
	}
	what := ""
	meta.Topics.EachPartition(func(d kadm.PartitionDetail) {
		if d.Leader < 0 || len(d.ISR) < len(d.Replicas) {
			what = fmt.Sprintf("%s-%d has leader %d, replicas %v, in sync %v, %v", d.Topic, d.Partition, d.Leader,
				d.Replicas, d.ISR, d.Err)
		}
	})
	return what
}
