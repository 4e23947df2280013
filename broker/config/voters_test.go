package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestVotersBecomePeers(t *testing.T) {
	const common = "node.id=2\ncontroller.listener.names=C\nlisteners=PLAINTEXT://:9092,C://:9093\n"
	const voters = "controller.quorum.voters=1@a:9093,2@b:9093\n"
	const servers = "controller.quorum.bootstrap.servers=a:9093,b:9093\n"
	for text, want := range map[string]string{
		voters:                              "[a:9093 b:9093] :9093 b:9093",
		voters + "chronik.peers=a:9192":     "[a:9192] 127.0.0.1:9192 ",
		"controller.quorum.voters=2@b:9093": "[] 127.0.0.1:9192 ",
		servers:                             "[a:9093 b:9093] :9093 ",
		servers + "advertised.listeners=PLAINTEXT://b:9092,C://b:9093": "[a:9093 b:9093] :9093 b:9093",
		voters + "node.id=3":                                 "does not list node.id=3",
		voters + "listeners=PLAINTEXT://:9092":               "a separate cluster",
		voters + "listener.security.protocol.map=C:SASL_SSL": "unencrypted and unauthenticated",
		"controller.quorum.voters=1@0.0.0.0:9093,2@b:9093":   "no specific host",
	} {
		c := New()
		if err := c.LoadProperties("f", []byte(common+text)); err != nil {
			t.Fatal(err)
		}
		err := c.Validate()
		got := fmt.Sprintf("%v %s %s", c.Peers(), c.PeerListener(), c.AdvertisedPeerListener())
		if (err == nil && got != want) || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("with %q, the peers and peer listeners are %q and Validate returns %v; want %q",
				text, got, err, want)
		}
	}
}

func TestCheckNewCluster(t *testing.T) {
	const zooKeeper, broker = "zookeeper.connect=z:2181\n", "process.roles=broker\ncontroller.quorum.voters=1@c:9093\n"
	for text, isAllowed := range map[string]bool{
		zooKeeper + "broker.id=1": true, zooKeeper + "broker.id=101": true, zooKeeper + "broker.id=2": false,
		zooKeeper + "broker.id=2\nchronik.peers=a:9192": true,
		broker + "node.id=2":                            true, broker + "node.id=3": false, "node.id=3": true,
	} {
		c := New()
		if err := c.LoadProperties("f", []byte(text)); err != nil {
			t.Fatal(err)
		}
		if err := c.CheckNewCluster(); (err == nil) != isAllowed {
			t.Errorf("CheckNewCluster with %q = %v, want success: %t", text, err, isAllowed)
		}
	}
}
