package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	harness "chronik.dev/chronik/test/harness/node"
	"chronik.dev/chronik/test/testenv"
)

var flagWriteCluster = flag.String("upgrade.cluster", "",
	"first write testdata/upgrade/cluster/`NAME`.zip with the directories of three nodes of this version")

// TestUpgradeCluster starts three nodes, on new addresses, from directories that earlier versions left when they were
// killed. The cluster must serve the same data as before and accept new records.
func TestUpgradeCluster(t *testing.T) {
	skipLongTest(t)
	if *flagWriteCluster != "" {
		writeClusterUpgrade(t, *flagWriteCluster)
	}
	archives, err := filepath.Glob(upgradeDir + "/cluster/*.zip")
	if err != nil || len(archives) == 0 {
		t.Fatalf("no directories in %s/cluster: %v", upgradeDir, err)
	}
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			r, err := zip.OpenReader(archive)
			if err != nil {
				t.Fatal(err)
			}
			c := newTestCluster(t)
			if err := errors.Join(os.CopyFS(c.dir, &r.Reader), r.Close()); err != nil {
				t.Fatal(err)
			}
			want, err := os.ReadFile(filepath.Join(c.dir, servedSuffix))
			if err != nil {
				t.Fatal(err)
			}
			for node := 1; node <= 3; node++ {
				verifyDataDir(t, filepath.Join(c.dir, fmt.Sprintf("node%d", node), "data"))
			}
			c.start(0, 1, 2)
			c.waitForEndOffsets()
			if got := dumpServedData(t, c.kafka); !bytes.Equal(got, want) {
				t.Errorf("the cluster serves %d bytes, want the %d from before the upgrade:\n%s", len(got), len(want),
					firstDifference(got, want))
			}
			mustRunChronik(t, "produce orders new --bootstrap "+c.kafka)
		})
	}
}

// testCluster is three node processes, configured by chronik cluster init-config.
type testCluster struct {
	t     *testing.T
	dir   string
	kafka string
	nodes [3]*harness.Process
}

// newTestCluster writes the settings of three nodes.
func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	dir := t.TempDir()
	base := testenv.Ports(t, docPorts)
	mustRunChronik(t, fmt.Sprintf("cluster init-config --dir %s --base-port %d", dir, base))
	return &testCluster{
		t: t, dir: dir, kafka: fmt.Sprintf("127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", base, base+1, base+2),
	}
}

// start starts nodes at the same time, and returns when all are ready.
func (c *testCluster) start(indexes ...int) {
	c.t.Helper()
	for _, i := range indexes {
		file := filepath.Join(c.dir, fmt.Sprintf("node%d", i+1), "chronik.properties")
		c.nodes[i] = launch(c.t, harness.ConfigArgs(file, append([]string{keepOffsetsForever}, smallWAL...)...))
	}
	for _, i := range indexes {
		if _, err := awaitReady(c.nodes[i]); err != nil {
			c.t.Fatalf("node %d: %v", i+1, err)
		}
	}
}

// waitForEndOffsets waits until every partition reports its end offset. A new leader does so only after its followers
// have contacted it.
func (c *testCluster) waitForEndOffsets() {
	c.t.Helper()
	ctx, client, done := connect(c.t, c.kafka)
	defer done()
	for ctx.Err() == nil {
		if ends, err := kadm.NewClient(client).ListEndOffsets(ctx); err == nil && ends.Error() == nil {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
	c.t.Fatal("timed out waiting for the end offsets")
}

// signalAndWait sends a signal to those of the given nodes that are running, and waits until they exit.
func (c *testCluster) signalAndWait(signal syscall.Signal, indexes ...int) {
	for _, i := range indexes {
		if c.nodes[i] != nil {
			_ = c.nodes[i].Signal(signal)
		}
	}
	for _, i := range indexes {
		if c.nodes[i] != nil {
			if ended, _ := c.nodes[i].WaitExit(nodeTimeout); !ended {
				c.t.Fatalf("node %d has not exited after %v", i+1, signal)
			}
			c.nodes[i] = nil
		}
	}
}

// writeClusterUpgrade writes the archive of a cluster in which one node was restarted cleanly, one was killed and
// restarted, and finally all were killed.
func writeClusterUpgrade(t *testing.T, name string) {
	c := newTestCluster(t)
	c.start(0, 1, 2)
	use := func(args string) { mustRunChronik(t, args+" --bootstrap "+c.kafka) }
	use("topic create orders --partitions 3 --set segment.bytes=1048576 --set retention.ms=-1")
	use("topic create payments --partitions 1 --set retention.ms=-1")
	generateTraffic(t, c.kafka)
	c.signalAndWait(syscall.SIGTERM, 0)
	use("produce orders while node 1 is away")
	c.start(0)
	c.signalAndWait(syscall.SIGKILL, 2)
	generateTraffic(t, c.kafka)
	c.start(2)
	use("produce payments the last one")
	if err := os.WriteFile(filepath.Join(c.dir, servedSuffix), dumpServedData(t, c.kafka), 0o600); err != nil {
		t.Fatal(err)
	}
	c.signalAndWait(syscall.SIGKILL, 0, 1, 2)

	var out bytes.Buffer
	w := zip.NewWriter(&out)
	for node := 1; node <= 3; node++ {
		// The settings contain this run's addresses.
		if err := os.Remove(filepath.Join(c.dir, fmt.Sprintf("node%d", node), "chronik.properties")); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(w.AddFS(os.DirFS(c.dir)), w.Close(),
		os.WriteFile(filepath.Join(upgradeDir, "cluster", name+".zip"), out.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}
