package administer

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
)

// clusterStatus is one look at health.
type clusterStatus struct {
	Verdict         string           `json:"verdict"` // healthy, degraded or broken
	Cluster         string           `json:"cluster_id"`
	Controller      int32            `json:"controller"`     // -1 = none
	Brokers         int              `json:"brokers"`        // that the cluster lists
	Nodes           []nodeStatus     `json:"nodes"`          // also those that are down
	Silent          []int32          `json:"brokers_silent"` // registered brokers that do not answer
	Topics          int              `json:"topics"`
	Partitions      int              `json:"partitions"`
	Offline         []partition      `json:"offline"`          // without a leader
	Stopped         []stoppedReplica `json:"stopped"`          // that their nodes have and do not serve, with the reason
	Blocked         []blockedReplica `json:"blocked"`          // that wait for another node or for an operator
	UnderMinISR     []partition      `json:"under_min_isr"`    // fewer replicas in sync than acks=all needs
	UnderReplicated []partition      `json:"under_replicated"` // fewer replicas in sync than there are
	FullDisks       []int32          `json:"disks_full"`       // nodes that refuse records for want of room
	ClockPauses     []clockPause     `json:"clock_pauses"`     // nodes that delete nothing by time
	Groups          int              `json:"groups"`
	Unstable        []string         `json:"groups_unstable"` // rebalancing, or dead
	Transactions    int              `json:"transactions_open"`
	OldestTxn       float64          `json:"transaction_oldest_seconds"` // since it began; 0 without one
	Next            []string         `json:"next"`                       // what to do, a sentence each

	oldestID string
}

// nodeStatus is one node of a cluster.
type nodeStatus struct {
	ID       int32  `json:"node_id"`
	Address  string `json:"address,omitempty"` // that clients are given; empty if it is not known any more
	Rack     string `json:"rack,omitempty"`
	Role     string `json:"role"` // controller, broker or down
	Answers  bool   `json:"answers"`
	Leads    int    `json:"leads"`           // partitions
	Replicas int    `json:"replicas"`        // of partitions
	InSync   int    `json:"in_sync"`         // of these
	Behind   *int64 `json:"metadata_behind"` // entries of the metadata log that it lacks; null if nobody says

	forgotten bool // the cluster knows its replicas and not the node: it was given up, and is another member when it is back
	elsewhere bool // it is a member, and has no listener of the name where this command came in
}

// Roles of a node.
const (
	roleController = "controller"
	roleBroker     = "broker"
	roleDown       = "down"
)

// Verdicts of a cluster.
const (
	healthy  = "healthy"
	degraded = "degraded"
	broken   = "broken"
)

func newClusterStatus(a *output.App) *cobra.Command {
	o := &clientOptions{}
	cmd := &cobra.Command{
		Use:     "status",
		Aliases: []string{"health"},
		Short:   "Say in one sentence whether the cluster is healthy, then what is wrong and what to do",
		Long: `Say whether the cluster is healthy: every broker answers, every partition has a leader and all its replicas in sync. Exit code 0 means
healthy; 1 means degraded (something is missing, everything is served) or broken (partitions are not served, or take no acks=all).`,
		Example: "  chronik cluster status\n  chronik cluster health --bootstrap 127.0.0.1:9092,127.0.0.1:9093\n  chronik cluster status -o json",
		Args:    cobra.NoArgs,
		RunE: o.asking(func(s *session, _ []string) error {
			status, err := s.status()
			if err != nil {
				return err
			}
			if err := output.Document(a, "cluster-status", status, (*clusterStatus).text); err != nil {
				return err
			}
			if status.Verdict != healthy {
				return output.Errorf(output.ExitFailed, "the cluster is %s; 'chronik topic list' and 'chronik cluster describe' show more", status.Verdict)
			}
			return nil
		}),
	}
	o.flags(cmd)
	usage.FormatFlag(a, cmd)
	return usage.Marked(cmd, usage.ReadOnly)
}

func (s *session) status() (*clusterStatus, error) {
	meta, err := s.admin.Metadata(s.ctx)
	if err != nil {
		return nil, s.failed("read the cluster's metadata", err)
	}
	st := &clusterStatus{
		Verdict: healthy, Cluster: meta.Cluster, Controller: meta.Controller, Brokers: len(meta.Brokers), Topics: len(meta.Topics),
		Silent: []int32{}, Offline: []partition{}, Stopped: []stoppedReplica{}, UnderMinISR: []partition{}, UnderReplicated: []partition{}, FullDisks: []int32{}, Unstable: []string{}, Next: []string{},
	}
	st.Blocked, st.ClockPauses = []blockedReplica{}, []clockPause{}
	s.nodes(st, &meta)
	s.fenced(st)
	s.unserved(st)
	s.partitions(st, &meta)
	if groups, err := s.admin.ListGroups(s.ctx); err == nil || len(groups) > 0 { // a silent broker is counted above
		st.Groups = len(groups)
		for _, g := range groups.Sorted() {
			if g.State != "" && g.State != "Stable" && g.State != "Empty" {
				st.Unstable = append(st.Unstable, g.Group)
			}
		}
	}
	s.openTransactions(st)
	switch {
	case len(st.Offline)+len(st.UnderMinISR) > 0 || st.Controller < 0 || st.refuses(),
		slices.ContainsFunc(st.Blocked, blockedReplica.stopsClients):
		st.Verdict = broken
	case len(st.Silent)+len(st.Stopped)+len(st.Blocked)+len(st.UnderReplicated)+len(st.down())+len(st.FullDisks) > 0,
		st.clocksDisagree():
		st.Verdict = degraded
	}
	st.advise(&meta)
	st.adviseClocks()
	return st, nil
}

// openTransactions counts those that hold consumers back. A cluster that does not tell has none.
func (s *session) openTransactions(st *clusterStatus) {
	ctx, cancel := context.WithTimeout(s.ctx, dialTimeout)
	defer cancel()
	listed, _ := s.admin.ListTransactions(ctx, nil, openStates) // a silent broker is counted above
	if st.Transactions = len(listed); len(listed) == 0 {
		return
	}
	described, _ := s.admin.DescribeTransactions(ctx, listed.TransactionalIDs()...)
	for _, t := range described {
		if age := *since(t.StartTimestamp); t.Err == nil && slices.Contains(openStates, t.State) && age > st.OldestTxn {
			st.OldestTxn, st.oldestID = age, t.TxnID
		}
	}
}

// longOpen is when people are told of a transaction: most take less than a second.
const longOpen = 60

// nodes lists those of the metadata, those of which only replicas are left, and what the metadata group knows of them.
func (s *session) nodes(st *clusterStatus, meta *kadm.Metadata) {
	all := map[int32]*nodeStatus{}
	get := func(id int32) *nodeStatus {
		if all[id] == nil {
			all[id] = &nodeStatus{ID: id, Role: roleDown}
		}
		return all[id]
	}
	for _, b := range meta.Brokers {
		n := get(b.NodeID)
		n.Address, n.Rack, n.Role = fmt.Sprintf("%s:%d", b.Host, b.Port), output.OrEmpty(b.Rack), roleBroker
		_, n.Answers = s.speaks(b.NodeID)
		if b.NodeID == meta.Controller {
			n.Role = roleController
		}
		if !n.Answers {
			st.Silent = append(st.Silent, b.NodeID)
		}
	}
	meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
		for _, id := range p.Replicas {
			n := get(id)
			n.Replicas++
			if slices.Contains(p.ISR, id) {
				n.InSync++
			}
			if p.Leader == id {
				n.Leads++
			}
		}
	})
	if leader := s.quorum(func(id int32, behind int64) { get(id).Behind = &behind }); leader < 0 { // who is named passes requests on, as soon as there is one
		st.Controller = -1
		if n := all[meta.Controller]; n != nil {
			n.Role = roleBroker
		}
	}
	for _, n := range all {
		st.Nodes = append(st.Nodes, *n)
	}
	slices.SortFunc(st.Nodes, func(a, b nodeStatus) int { return cmp.Compare(a.ID, b.ID) })
}

// fenced adds where nodes that are down were.
func (s *session) fenced(st *clusterStatus) {
	if len(st.down()) == 0 {
		return
	}
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeFencedBrokers = true
	resp, err := req.RequestWith(s.ctx, s.Client)
	if err != nil {
		return // an older cluster forgets them
	}
	for i := range st.Nodes {
		n := &st.Nodes[i]
		known := slices.IndexFunc(resp.Brokers, func(b kmsg.DescribeClusterResponseBroker) bool { return b.NodeID == n.ID })
		n.forgotten, n.elsewhere = known < 0 && n.Behind == nil, known < 0 && n.Behind != nil
		if known >= 0 && n.Address == "" {
			b := resp.Brokers[known]
			n.Address, n.Rack = fmt.Sprintf("%s:%d", b.Host, b.Port), output.OrEmpty(b.Rack)
		}
	}
}

// quorum tells how far each member of the metadata group is behind its leader, where the cluster says so. It returns the leader, -1 if there is none, and 0 where nobody tells.
func (s *session) quorum(tell func(node int32, behind int64)) (leader int32) {
	req := kmsg.NewPtrDescribeQuorumRequest()
	topic := kmsg.NewDescribeQuorumRequestTopic()
	topic.Topic, topic.Partitions = "__cluster_metadata", []kmsg.DescribeQuorumRequestTopicPartition{{}}
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(s.ctx, s.Client)
	if err != nil || resp.ErrorCode != 0 || len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 || resp.Topics[0].Partitions[0].ErrorCode != 0 {
		return 0 // not every cluster answers this, and the rest is known without it
	}
	p := &resp.Topics[0].Partitions[0]
	end := p.HighWatermark
	for _, r := range p.CurrentVoters {
		end = max(end, r.LogEndOffset)
	}
	for _, r := range append(p.CurrentVoters, p.Observers...) {
		if r.LogEndOffset >= 0 && r.ReplicaID >= 0 { // a member that leaves may belong to no node any more
			tell(r.ReplicaID, end-r.LogEndOffset)
		}
	}
	return p.LeaderID
}

// partitions sorts those that lack something. A replica on a broker that does not answer counts for nothing, though the cluster may not have noticed yet.
func (s *session) partitions(st *clusterStatus, meta *kadm.Metadata) {
	silent := func(id int32) bool { return slices.Contains(st.Silent, id) }
	var thin []kadm.PartitionDetail
	for _, t := range meta.Topics.Sorted() {
		for _, p := range t.Partitions.Sorted() {
			st.Partitions++
			p.ISR = slices.DeleteFunc(slices.Clone(p.ISR), silent)
			if offline(p) || silent(p.Leader) || st.leaderBlocked(partition{t.Topic, p.Partition}) {
				st.Offline = append(st.Offline, partition{t.Topic, p.Partition})
			} else if len(p.ISR) < len(p.Replicas) {
				st.UnderReplicated = append(st.UnderReplicated, partition{t.Topic, p.Partition})
				thin = append(thin, p)
			}
		}
	}
	need := s.minInSync(thin)
	for _, p := range thin {
		if len(p.ISR) < min(need[p.Topic], len(p.Replicas)) {
			st.UnderMinISR = append(st.UnderMinISR, partition{p.Topic, p.Partition})
		}
	}
}

// minInSync asks for min.insync.replicas of the topics of partitions; a topic that does not tell has 0.
func (s *session) minInSync(of []kadm.PartitionDetail) map[string]int {
	var topics []string
	for _, p := range of {
		if !slices.Contains(topics, p.Topic) {
			topics = append(topics, p.Topic)
		}
	}
	need := map[string]int{}
	if len(topics) == 0 {
		return need
	}
	configs, err := s.admin.DescribeTopicConfigs(s.ctx, topics...)
	if err != nil {
		return need
	}
	for _, t := range configs {
		for _, c := range t.Configs {
			if c.Key == "min.insync.replicas" {
				need[t.Name], _ = strconv.Atoi(c.MaybeValue()) // a value that is no number is none
			}
		}
	}
	return need
}

// down are the nodes that hold replicas and are not listed.
func (st *clusterStatus) down() []int32 {
	var ids []int32
	for _, n := range st.Nodes {
		if n.Role == roleDown {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// refuses says whether a node with a full disk leads: it takes no records.
func (st *clusterStatus) refuses() bool {
	return slices.ContainsFunc(st.Nodes, func(n nodeStatus) bool { return n.Leads > 0 && slices.Contains(st.FullDisks, n.ID) })
}

// advise says what to do, the most urgent first.
func (st *clusterStatus) advise(meta *kadm.Metadata) {
	say := func(format string, args ...any) { st.Next = append(st.Next, fmt.Sprintf(format, args...)) }
	gone := append(st.down(), st.Silent...)
	slices.Sort(gone)
	if st.Controller < 0 {
		say("start nodes until more than half of the cluster runs: without, topics and leaders cannot change")
	}
	if len(st.Silent) > 0 && len(st.Silent) == len(meta.Brokers) { // and yet one of them has just told all this
		var at []string
		for _, n := range st.Nodes {
			if slices.Contains(st.Silent, n.ID) {
				at = append(at, n.Address)
			}
		}
		say("compare advertised.listeners with where the nodes can be reached: clients are sent to %s, and nothing answers there", strings.Join(at, ", "))
		gone = st.down()
	}
	var forgotten []int32
	for _, n := range st.Nodes {
		if n.elsewhere {
			gone = without(gone, []int32{n.ID})
			say("give node %d a listener of the name that the others have here (listeners, listener.security.protocol.map): clients that come in here do not find it", n.ID)
		}
		if n.forgotten && slices.Contains(gone, n.ID) {
			forgotten = append(forgotten, n.ID)
		}
	}
	if len(forgotten) > 0 {
		which, it := nodesNamed(forgotten)
		say("start %s with the same settings and an empty data directory: the cluster has given up the old one, and what %s should hold is copied from the others", which, it)
	}
	if back := without(gone, forgotten); len(back) > 0 {
		which, it := nodesNamed(back)
		say("start %s again, with the same settings and data directory: what %s missed is copied from the others", which, it)
		if st.Controller < 0 && 2*len(back) >= len(st.Nodes) {
			say("or, if the disks of %s are lost for good, let the rest go on without: chronik recover --help", which)
		}
	}
	most := 0
	meta.Topics.EachPartition(func(p kadm.PartitionDetail) { most = max(most, len(p.Replicas)) })
	for _, n := range st.Nodes {
		switch {
		case n.Role != roleDown || n.elsewhere || len(st.Offline) > 0:
		case n.Replicas == 0:
			say("or, if node %d is gone for good, forget it: chronik cluster remove-node %[1]d", n.ID)
		case len(st.Nodes)-len(gone) >= most:
			say("or, if node %d is gone for good, let the others have its replicas: chronik partition reassign plan --out plan.json", n.ID)
		}
	}
	st.adviseBlocked()
	st.adviseStopped(meta)
	for i, p := range st.Offline {
		if i == 3 {
			break
		}
		d := meta.Topics[p.Topic].Partitions[p.Partition]
		switch {
		case d.Leader >= 0 || st.blocked(p) || st.stoppedInISR(d): // its node says more
		case len(d.ISR) > 0:
			say("%s waits for node %s, which has every acknowledged record", p, strings.ReplaceAll(output.Numbers(d.ISR), ",", " or "))
		default:
			say("the disk that had every acknowledged record of %s is lost; to go on with what its replicas have now: chronik partition elect %[1]s --unclean", p)
		}
	}
	if len(st.FullDisks) > 0 {
		say("make room on the disk of node %s: delete topics or records, or make the disk larger; it then takes records, and copies what it missed", strings.ReplaceAll(output.Numbers(st.FullDisks), ",", " and "))
	} else if len(gone) == 0 && len(st.UnderReplicated) > 0 && len(st.Blocked) == 0 {
		say("wait: replicas are copying what they lack; if it lasts, 'chronik topic describe' shows which")
	}
	if len(st.Nodes) == 2 && len(gone) == 0 {
		say("add a third node: of two, neither can be missed")
	}
}

func (st *clusterStatus) text(w io.Writer) error {
	facts := []string{output.Counted(st.Brokers, "broker"), output.Counted(st.Topics, "topic"), output.Counted(st.Partitions, "partition"), output.Counted(st.Groups, "group")}
	fmt.Fprintf(w, "%s: %s\n", output.Paint(w, string(st.Verdict)), strings.Join(facts, ", "))
	if st.Controller < 0 {
		fmt.Fprintln(w, "no controller: topics and settings cannot change")
	}
	if len(st.Silent) > 0 {
		fmt.Fprintf(w, "brokers that do not answer: %s\n", output.Numbers(st.Silent))
	}
	for _, list := range []struct {
		what string
		all  []partition
	}{{"offline", st.Offline}, {"too few in sync for acks=all", st.UnderMinISR}, {"under-replicated", st.UnderReplicated}} {
		if len(list.all) > 0 {
			fmt.Fprintf(w, "%s: %s: %s\n", list.what, output.Counted(len(list.all), "partition"), firstFew(list.all, 3))
		}
	}
	st.explainBlocked(w)
	st.explainClocks(w)
	for i, r := range st.Stopped {
		if i == 3 {
			fmt.Fprintf(w, "and %s more\n", output.Counted(len(st.Stopped)-i, "stopped replica"))
			break
		}
		fmt.Fprintln(w, r)
	}
	if len(st.FullDisks) > 0 {
		fmt.Fprintf(w, "nodes whose disk is full: %s\n", output.Numbers(st.FullDisks))
	}
	if len(st.Unstable) > 0 {
		fmt.Fprintf(w, "groups without a stable assignment: %s\n", strings.Join(st.Unstable, ", "))
	}
	if st.OldestTxn >= longOpen {
		fmt.Fprintf(w, "open transactions: %d; that of %s for %s: chronik txn describe %[2]s\n", st.Transactions, st.oldestID, ageText(st.OldestTxn))
	}
	for _, next := range st.Next {
		fmt.Fprintf(w, "next: %s\n", next)
	}
	if len(st.Nodes) < 2 {
		return nil
	}
	t := &output.Table{To: w, Headers: []string{"node", "address", "role", "answers", "leads", "in sync", "metadata"}}
	width := len(t.Headers)
	if !slices.ContainsFunc(st.Nodes, func(n nodeStatus) bool { return n.Behind != nil }) {
		width-- // nobody told
	}
	t.Headers = t.Headers[:width]
	for i := range st.Nodes {
		if err := t.Row(st.Nodes[i].cells()[:width]...); err != nil {
			return err
		}
	}
	return t.Flush()
}

func (n *nodeStatus) cells() []string {
	behind := "-"
	if n.Behind != nil {
		behind = "up to date"
		if *n.Behind > 0 {
			behind = fmt.Sprintf("%d behind", *n.Behind)
		}
	}
	return []string{
		strconv.Itoa(int(n.ID)), output.OrDash(n.Address), n.Role, map[bool]string{true: "yes", false: "no"}[n.Answers],
		strconv.Itoa(n.Leads), fmt.Sprintf("%d of %d", n.InSync, n.Replicas), behind,
	}
}
