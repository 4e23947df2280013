package broker

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// nodeEnv holds the facts about a node that all parts share. Open sets them before it starts any part, and they do not
// change afterwards.
type nodeEnv struct {
	nodeID  int32
	logger  *slog.Logger
	fs      vfs.FS
	dir     *datadir.Dir
	static  *config.Config // without the dynamic values of the metadata; see metaClient.Config
	version string
	process [16]byte // the incarnation ID of the first registration of this process

	peerServer  *peer.Server  // nil if no other node can reach this one
	peerAddress string        // the advertised address of peerServer
	network     *peer.Network // nil if peerServer is

	onWait func(reason string) // Options.Waiting
}

// reportWait reports what the startup waits for, and what an operator can do about it.
func (e *nodeEnv) reportWait(what, next string) {
	if e.onWait != nil {
		e.onWait("waiting for " + what + "; next: " + next)
	}
}

// endWait reports that the startup no longer waits for other nodes.
func (e *nodeEnv) endWait() {
	if e.onWait != nil {
		e.onWait("")
	}
}

// reachabilityStep is the next step for a node that gets no Raft messages.
func (e *nodeEnv) reachabilityStep() string {
	return "check that the other nodes resolve and reach this one at " + e.peerAddress
}

// Next steps for a startup that waits for other nodes.
const (
	startPeersStep    = "start the nodes in chronik.peers, and check that their names resolve to their addresses"
	startMajorityStep = "start a majority of the nodes; if their disks are lost, see chronik recover --help"
)

// NodeID returns the ID of this node.
func (e *nodeEnv) NodeID() int32 { return e.nodeID }

// Identity returns the identity of the data directory. It does not change after Open has returned.
func (e *nodeEnv) Identity() datadir.Identity { return e.dir.Identity() }

// ClusterID returns the cluster ID in Kafka's text form.
func (e *nodeEnv) ClusterID() string { return e.dir.Identity().ClusterID }

// isClustered reports whether the settings allow other nodes.
func (e *nodeEnv) isClustered() bool { return e.peerServer != nil && len(e.static.Peers()) > 0 }

// singleNodeReason explains to another node why this one, which has no chronik.peers, rejects it.
func (e *nodeEnv) singleNodeReason() string {
	return fmt.Sprintf("node %d is configured as a single node: set chronik.peers there, and restart it", e.nodeID)
}

// peerIdentity returns what this node responds when another node queries its identity.
func (e *nodeEnv) peerIdentity() peer.Identity {
	id := e.dir.Identity()
	peers := strings.Join(slices.Sorted(slices.Values(e.static.Peers())), ",")
	return peer.Identity{
		NodeID: id.NodeID, ClusterID: id.ClusterID, DirectoryID: id.DirectoryID, MemberID: id.MemberID,
		Bootstrapped: id.Bootstrapped, Version: e.version,
		ProcessToken: fmt.Sprintf("%x", e.process), PeersDigest: fmt.Sprintf("%x", sha256.Sum256([]byte(peers))),
	}
}

// publishIdentity gives the peer server the current identity of the data directory.
func (e *nodeEnv) publishIdentity() {
	if e.peerServer != nil {
		e.peerServer.SetIdentity(e.peerIdentity())
	}
}

// updatePeerAddresses gives the network the addresses under which the other nodes have registered.
func (e *nodeEnv) updatePeerAddresses(image *metadata.Image) {
	if e.network == nil {
		return
	}
	for _, r := range image.Brokers {
		if r.NodeID != e.nodeID && r.Peer != "" {
			e.network.AddNode(peer.Node{
				ID: r.NodeID, Member: r.Member, Directory: r.Directory, ClusterID: image.ClusterID, Address: r.Peer,
			})
		}
	}
}

// statusCommand is the next step for a problem that involves several nodes.
const statusCommand = "chronik cluster status"

// doctorCommand returns the next step after corruption. An operator may read it elsewhere and later, so it has an
// absolute path and works whether or not the node is running.
func (e *nodeEnv) doctorCommand() string {
	return "chronik doctor --live " + advice.Quote(e.absoluteDataDir())
}

// absoluteDataDir returns the path of the data directory for use in a command on this machine.
func (e *nodeEnv) absoluteDataDir() string {
	dir, err := filepath.Abs(e.dir.Path())
	if err != nil {
		return e.dir.Path()
	}
	return dir
}

// newIncarnation returns a random incarnation ID.
func newIncarnation() (id [16]byte) {
	_, _ = rand.Read(id[:]) // never fails, see crypto/rand
	return id
}
