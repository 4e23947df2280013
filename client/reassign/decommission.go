package reassign

import (
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// PlanDrain returns the state of the cluster, and the plan that moves all replicas off a node.
func PlanDrain(s *session.Session, node int32, fewer bool) (st *State, plan Plan, err error) {
	if st, err = ReadState(s); err != nil {
		return nil, plan, err
	}
	if err := checkReplicasListed(s, &st.Metadata, node); err != nil {
		return nil, plan, err
	}
	if err := CheckNodeExists(s, &st.Metadata, node); err != nil {
		return nil, plan, err
	}
	others, cordoned := st.UsableNodes(s)
	delete(others, node)
	cordoned = slices.DeleteFunc(cordoned, func(n int32) bool { return n == node })
	remedy := "add a node first"
	switch {
	case len(cordoned) > 0 && len(others) == 0:
		return nil, plan, exit.Refusedf("all other running nodes are cordoned; to use node %d again: %s", cordoned[0],
			health.UncordonStep(cordoned[0]).In(s.Advice))
	case len(others) == 0:
		return nil, plan, exit.Refusedf("node %d is the only running node: start another node first", node)
	case len(cordoned) > 0:
		remedy = fmt.Sprintf("use the cordoned node %d again (%s)", cordoned[0],
			health.UncordonStep(cordoned[0]).In(s.Advice))
	}
	targets := st.Metadata
	targets.Topics = st.Targets()
	down := without(s.Inspector().DownNodes(&targets), []int32{node})
	tooMany := func(p kadm.PartitionDetail) bool {
		return slices.Contains(p.Replicas, node) && len(p.Replicas) > len(others)
	}
	for _, t := range targets.Topics.Sorted() {
		for _, p := range t.Partitions.Sorted() {
			// Too few nodes are running while another node is down. That node may only be restarting, and it would lose
			// its replicas or not get the ones that it should.
			if tooMany(p) && len(down) > 0 {
				which := condition.NameNodes(down)
				return nil, plan, exit.Refusedf("%s-%d would be left with %s, because only running nodes can receive replicas: "+
					"start %s first; to remove the replicas there instead: %s",
					t.Topic, p.Partition, humanize.Count(len(others), "replica"), which,
					s.Advice.Command("partition reassign plan").Flag("--replicas", len(others)).Flag("--onto", "NODES"))
			}
			if tooMany(p) && !fewer {
				return nil, plan, exit.Refusedf("%s-%d has %s, and without node %d the cluster has %s: %s, or "+
					"reduce the replication factor: %s",
					t.Topic, p.Partition, humanize.Count(len(p.Replicas), "replica"), node,
					humanize.Count(len(others), "node"), remedy,
					s.Advice.Command("cluster drain", node).Switch("--fewer-replicas"))
			}
		}
	}
	st.Measure(s)
	l := newLayout(st, func(p kadm.PartitionDetail) bool { return slices.Contains(p.Replicas, node) }, others)
	l.placeReplicas(func(p ident.PartitionName) int { return min(len(l.target[p]), len(others)) })
	l.balance()
	plan = l.finish()
	return st, plan, st.Transfer(plan).CheckSpace()
}

// checkReplicasListed returns an error if a node may have replicas that the metadata does not show to this user. A node
// that is down cannot list its replicas, so any such topic in the cluster counts.
func checkReplicasListed(s *session.Session, meta *kadm.Metadata, node int32) error {
	nodes := s.Inspector().FindUnlistedTopics(meta)
	if slices.Contains(nodes, node) || (len(nodes) > 0 && !slices.Contains(meta.Brokers.NodeIDs(), node)) {
		return exit.Errorf(exit.Denied, "node %d may have replicas of topics that you may not describe; use a user "+
			"with Describe on all topics", node)
	}
	return nil
}

// UnregisterNode unregisters a node if CheckRemoval allows it. Apache Kafka has no checks of its own.
func UnregisterNode(s *session.Session, node int32, force bool) error {
	meta, err := ReadMetadata(s)
	if err != nil {
		return err
	}
	if err := CheckRemoval(s, &meta, node, force); err != nil {
		return err
	}
	req := kmsg.NewPtrUnregisterBrokerRequest()
	req.BrokerID = node
	resp, err := req.RequestWith(s.Ctx, s.Client)
	if err == nil {
		err = session.ResponseError(resp.ErrorCode, resp.ErrorMessage)
	}
	if errors.Is(err, kerr.InvalidRequest) {
		err = &exit.Error{Code: exit.Refused, Err: err}
	}
	return err
}

// CheckRemoval returns nil if a node is down and has no replicas. With force, it may have replicas of partitions whose
// acknowledged records are known to be on another node.
func CheckRemoval(s *session.Session, meta *kadm.Metadata, node int32, force bool) error {
	if err := checkReplicasListed(s, meta, node); err != nil {
		return err
	}
	return checkRemoval(s.Advice, meta, node, force)
}

// checkRemoval is CheckRemoval for the topics in the metadata.
func checkRemoval(scope advice.Scope, meta *kadm.Metadata, node int32, force bool) error {
	var assigned, irreplaceable []ident.PartitionName
	for _, t := range meta.Topics.Sorted() {
		for _, p := range t.Partitions.Sorted() {
			if !slices.Contains(p.Replicas, node) {
				continue
			}
			name := ident.PartitionName{Topic: t.Topic, Partition: p.Partition}
			assigned = append(assigned, name)
			// Apache Kafka removes even the last member from an ISR.
			if !slices.ContainsFunc(p.ISR, func(n int32) bool { return n != node }) {
				irreplaceable = append(irreplaceable, name)
			}
		}
	}
	drain := scope.Command("cluster drain", node).Quoted()
	running := slices.Contains(meta.Brokers.NodeIDs(), node)
	switch {
	case running && len(assigned) > 0:
		return exit.Refusedf("it is running and has %s; run %s, and then stop it",
			humanize.Count(len(assigned), "replica"), drain)
	case running:
		return exit.Refusedf("it is running; stop it, and wait until %s shows it as down",
			scope.Command("cluster status").Quoted())
	case len(irreplaceable) > 0:
		return exit.Refusedf("it may have the only copy of acknowledged records of %s; start it and run %s, or, "+
			"if it is permanently lost, run %s (on Apache Kafka, %s)",
			kafkatext.FirstFew(irreplaceable, 3), drain, scope.Command("recover").Flag("--lost", node).Quoted(),
			scope.Command("partition elect").Switch("--unclean").Quoted())
	case len(assigned) > 0 && !force:
		return exit.Refusedf("it has replicas of %s; reassign them with %s, or pass --force "+
			"to leave these partitions under-replicated", kafkatext.FirstFew(assigned, 3), drain)
	}
	return nil
}

// CheckNodeExists returns an error unless the node is a listed broker or is assigned a replica.
func CheckNodeExists(s *session.Session, meta *kadm.Metadata, node int32) error {
	found := slices.Contains(meta.Brokers.NodeIDs(), node)
	meta.Topics.EachPartition(func(p kadm.PartitionDetail) { found = found || slices.Contains(p.Replicas, node) })
	if !found {
		return exit.Errorf(exit.NotFound, "there is no node %d; %s lists all nodes", node,
			s.Quoted("cluster status"))
	}
	return nil
}
