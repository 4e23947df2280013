//go:build linux

package main

import (
	"context"
	"path"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/cmd/chronik/doctor"
	"chronik.dev/chronik/internal/advice"
)

// This file tests what doctor says about a node whose files are intact. It needs no Java.

func expectVerdict(t *testing.T, n *node, texts ...string) {
	t.Helper()
	verdict, _, _ := strings.Cut(expect(t, n, "doctor", 0), "\n")
	for _, text := range texts {
		if !strings.Contains(verdict, text) {
			t.Errorf("want %q in: %s", text, verdict)
		}
	}
}

func TestRetentionHasEmptiedPartition(t *testing.T) {
	n := stageHealthy(t, "kraft")
	for _, name := range n.glob(orders + "/0*") {
		n.remove(name)
	}
	n.write(orders+"/"+segment.Log.Name(ordersEnd), nil)
	n.write(orders+"/"+segment.EpochFileName, []byte("0\n1\n4 64\n"))
	expectVerdict(t, n, "Nothing is wrong", "has removed all records of orders-0")
}

func TestNewDirectory(t *testing.T) {
	n := stageHealthy(t, "zookeeper")
	serveZooKeeper(t, n, map[string]string{"cluster/id": describeCluster(n, "1")["cluster/id"]})
	for _, name := range n.glob("data?/*") {
		if path.Base(name) != "meta.properties" {
			n.remove(name)
		}
	}
	expectVerdict(t, n, "holds no topics", "the oldest file is from")
}

func TestIgnoredPort(t *testing.T) {
	n := stageHealthy(t, "kraft")
	n.set("port", "1")
	expectVerdict(t, n, "Kafka ignores port, because listeners is set")
}

func TestEnvironmentLacksControllerListener(t *testing.T) {
	n := stageHealthy(t, "kraft")
	var variables string
	for line := range strings.Lines(string(n.read(serverConfig))) {
		if key, value, found := strings.Cut(line, "="); found && key != "controller.listener.names" {
			variables += "KAFKA_" + strings.ToUpper(strings.ReplaceAll(key, ".", "_")) + "=" + value
		}
	}
	n.write(serverConfig, []byte(variables))
	expect(t, n, "doctor", 10, "next: set KAFKA_CONTROLLER_LISTENER_NAMES")
}

func TestLockIsHeldByAnotherProcess(t *testing.T) {
	n := stageHealthy(t, "kraft")
	n.holdLock()
	n.write("server.log", []byte("ERROR Exiting Kafka\nkafka.KafkaException: Failed to acquire lock on file .lock\n"))
	out := expect(t, n, "doctor --log "+n.path("server.log"), 5, "next: stop the process that holds the lock")
	out += expect(t, n, "doctor --live", 0, "could not be asked", "fuser -v", "doctor --bootstrap "+n.address())
	if strings.Contains(out, "2. running") || strings.Contains(out, "chronik serve") {
		t.Errorf("doctor printed\n%s\nwant neither \"2. running\" nor \"chronik serve\" while another process holds "+
			"the lock", out)
	}
}

type brokenCluster struct{ doctor.ClusterDoctor }

func (brokenCluster) StatusOf(_ context.Context, _ string, addresses []string) (*health.Status, error) {
	return &health.Status{
		Verdict: condition.Broken, Problems: []condition.Condition{{Level: condition.Critical}},
		Next: []advice.Step{advice.Text(addresses[0])},
	}, nil
}

func TestLiveAsksTheCluster(t *testing.T) {
	n := stageHealthy(t, "kraft")
	n.holdLock()
	out, exitCode := runWithCluster(func(d doctor.ClusterDoctor) doctor.ClusterDoctor { return brokenCluster{d} },
		"doctor", "--live", "--config", n.path(serverConfig))
	if exitCode != 1 || !strings.Contains(out, "The cluster is broken") || !strings.Contains(out, n.address()) {
		t.Errorf("doctor exits with %d:\n%s", exitCode, out)
	}
}
