package newnode

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/config"
)

// runningNode returns a node with the given space-separated KEY=VALUE settings.
func runningNode(t *testing.T, id int32, host, settings string) RunningNode {
	t.Helper()
	n := RunningNode{ID: id, Host: host, Config: config.New()}
	for _, pair := range strings.Fields(settings) {
		key, value, _ := strings.Cut(pair, "=")
		if err := n.Config.Set(key, value, config.File, ""); err != nil {
			t.Fatal(err)
		}
		n.Static = append(n.Static, Setting{key, value})
	}
	return n
}

// TestAddNode checks that a new node gets the common settings, addresses like those of the other nodes, and unused
// ports.
func TestAddNode(t *testing.T) {
	const common = "default.replication.factor=3 num.partitions=6 "
	local := runningNode(t, 1, "127.0.0.1",
		common+"listeners=PLAINTEXT://127.0.0.1:9092 chronik.admin.listener=127.0.0.1:9093 "+
			"chronik.peer.listener=127.0.0.1:9094 chronik.peers=127.0.0.1:9099")
	remote := runningNode(t, 7, "db7", common+"listeners=CONTROLLER://:9099,PLAINTEXT://:9092 "+
		"listener.security.protocol.map=CONTROLLER:PLAINTEXT advertised.listeners=PLAINTEXT://db7:9092 "+
		"chronik.peer.listener=db7:9094 chronik.peers=db8:9094 chronik.admin.listener=0.0.0.0:9093")
	other := runningNode(t, 8, "db8", common+"listeners=PLAINTEXT://db8:9092 chronik.peer.listener=0.0.0.0:9094")
	withTLS := runningNode(t, 1, "127.0.0.1",
		"chronik.peer.listener=127.0.0.1:9094 chronik.peer.tls.cert=c chronik.peer.tls.key=k chronik.peer.tls.ca=a")
	dirWithCA := t.TempDir()
	bootstrapped, err := (&initOptions{dir: dirWithCA, nodes: 1, basePort: 9092, tls: true}).plan()
	if err == nil {
		err = bootstrapped.write(false)
	}
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		nodes []RunningNode
		o     Options
		want  string // lines that the file or the error must contain
	}{
		"the same host": {[]RunningNode{local}, Options{ID: -1}, `node.id=2
listeners=PLAINTEXT://127.0.0.1:9095
chronik.admin.listener=127.0.0.1:9096
chronik.peer.listener=127.0.0.1:9097
chronik.peers=127.0.0.1:9094
num.partitions=6`},
		"another host": {[]RunningNode{remote, other}, Options{ID: -1, Host: "db9", Rack: "r"}, `node.id=9
broker.rack=r
listeners=PLAINTEXT://:9092
advertised.listeners=PLAINTEXT://db9:9092
chronik.admin.listener=0.0.0.0:9093
chronik.peer.listener=db9:9094
chronik.peers=db7:9094,db8:9094`},
		"which host":   {[]RunningNode{remote, other}, Options{ID: -1}, "--host"},
		"out of reach": {[]RunningNode{local}, Options{ID: -1, Host: "db9"}, "which db9 cannot reach"},
		"has joined": {
			[]RunningNode{remote, other}, Options{ID: 8, Host: "db9"}, "node 8 is already a member",
		},
		"an ephemeral peer port": {
			[]RunningNode{runningNode(t, 1, "127.0.0.1", "chronik.peer.listener=127.0.0.1:0")}, Options{ID: -1},
			"no fixed peer port",
		},
		"no CA": {[]RunningNode{withTLS}, Options{ID: -1}, "contains the cluster's CA"},
		"TLS": {
			[]RunningNode{withTLS}, Options{ID: -1, Dir: dirWithCA},
			"chronik.peer.tls.cert=" + filepath.Join(dirWithCA, "node2", peerCertFile),
		},
	} {
		t.Run(name, func(t *testing.T) {
			if c.o.Dir == "" {
				c.o.Dir = t.TempDir()
			}
			plan, _, err := c.o.plan(c.nodes)
			var text string
			if err == nil {
				if err := plan.write(false); err != nil {
					t.Fatal(err)
				}
				written, err := os.ReadFile(plan.Nodes[0].Config)
				if err != nil {
					t.Fatal(err)
				}
				text = string(written)
			} else {
				text = err.Error()
			}
			for _, line := range strings.Split(c.want, "\n") {
				if !strings.Contains(text, line) {
					t.Errorf("%s is missing from\n%s", line, text)
				}
			}
		})
	}
}

func TestAddNodeSkipsNodeExporterPort(t *testing.T) {
	node := runningNode(t, 1, "127.0.0.1", "chronik.admin.listener=127.0.0.1:9098 chronik.peer.listener=127.0.0.1:9097")
	_, added, err := (&Options{Dir: t.TempDir(), ID: -1}).plan([]RunningNode{node})
	if err != nil || added.Node.Kafka != "127.0.0.1:9099" || added.Node.Admin != "127.0.0.1:9101" {
		t.Errorf("plan returned %+v, %v; want the Kafka port 9099 and the admin port 9101", added, err)
	}
}
