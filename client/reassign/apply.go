package reassign

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
)

// Result is the outcome of a request that changes reassignments.
type Result struct {
	Changes  []session.Change
	Notes    []string // what the user should know or do next
	Warnings []string // follow-up requests that failed without affecting the changes
	Err      error    // a follow-up request that failed and fails the command
}

func (r *Result) notef(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// Started reports whether the cluster accepted any change.
func (r *Result) Started() bool {
	return slices.ContainsFunc(r.Changes, func(c session.Change) bool { return c.Err == nil })
}

// Apply submits a plan, throttled to rate unless that is 0. If it returns an error, nothing was reassigned, and the
// result has only notes.
func Apply(s *session.Session, st *State, plan Plan, rate Rate) (r Result, err error) {
	var th throttle
	if rate > 0 {
		if th, err = startThrottle(s, st, plan, rate); err != nil {
			return r, err
		}
	}
	r.Changes, err = submit(s, plan)
	needNoWarning := st.Brokers.NodeIDs() // the running nodes, and the down nodes that the loop has warned about
	for i, c := range r.Changes {
		p := plan.Partitions[i]
		if c.Err == nil {
			for _, node := range without(without(p.Replicas, st.original(p.name())), needNoWarning) {
				needNoWarning = append(needNoWarning, node)
				r.notef("node %d is down, so its new replicas wait until it is back; to cancel: %s", node,
					s.Advice.Command("partition reassign cancel"))
			}
		}
	}
	if len(th.topics) == 0 {
		return r, err
	}
	if !r.Started() {
		if th.requestAutoRemoval(s) != nil {
			r.notef("the throttle is still set; if no reassignment is in progress, remove it: %s",
				condition.RemoveThrottleStep.In(s.Advice))
		}
		return r, err
	}
	// Set the throttle again. If an earlier reassignment finished between startThrottle and submit, the controller has
	// removed the throttle.
	if setErr := th.set(s); setErr != nil {
		r.Err = s.RequestError("confirm the throttle", setErr)
	}
	r.arrangeRemoval(s, th)
	return r, err
}

// arrangeRemoval has the throttle removed after the reassignment. Apache Kafka cannot do that, so there the user must.
func (r *Result) arrangeRemoval(s *session.Session, th throttle) {
	rate := th.rate.String()
	if slices.Contains(slices.Collect(maps.Values(th.kept)), true) {
		rate = "at most " + rate
	}
	if th.requestAutoRemoval(s) != nil {
		r.notef("throttled to %s per node; when the reassignment is over, remove the throttle: %s", rate,
			condition.RemoveThrottleStep.In(s.Advice))
	} else {
		r.notef("throttled to %s per node; the throttle is removed when the reassignment is over", rate)
	}
	r.Notes = append(r.Notes, th.notes...)
}

// ThrottleOngoing throttles the chosen reassignments in progress to rate, unless that is 0. The result has only notes.
func ThrottleOngoing(s *session.Session, st *State, chosen func(Ongoing) bool, rate Rate) (r Result, err error) {
	var plan Plan
	for _, m := range st.Moves {
		if len(m.Adding) > 0 && !m.isCanceled() && chosen(m) {
			plan.Partitions = append(plan.Partitions,
				Assignment{Topic: m.Topic, Partition: m.Partition, Replicas: m.target()})
		}
	}
	if rate == 0 || len(plan.Partitions) == 0 {
		return r, nil
	}
	th, err := startThrottle(s, st, plan, rate)
	if err != nil {
		return r, err
	}
	r.notef("%s already being reassigned", humanize.Count(len(plan.Partitions), "partition"))
	r.arrangeRemoval(s, th)
	return r, nil
}

// startThrottle sets the throttle for a plan that is about to be submitted.
func startThrottle(s *session.Session, st *State, plan Plan, rate Rate) (throttle, error) {
	// A topic that this user cannot see would move without a throttle.
	for _, p := range plan.Partitions {
		if !st.Topics.Has(p.Topic) {
			return throttle{}, s.TopicNotFound(p.Topic)
		}
	}
	th := planThrottle(st, plan, rate)
	err := th.shareNodes(s, st, plan)
	if err == nil {
		err = th.validate(s)
	}
	if err == nil {
		if err = th.set(s); err == nil {
			return th, nil
		}
		// set may have applied part of the throttle, so ask the controller to remove it. If that fails too,
		// 'chronik partition reassign status' shows the remaining settings.
		_ = th.requestAutoRemoval(s)
	}
	needs := append(session.Needs(acl.Topic, acl.AlterConfigs, slices.Sorted(maps.Keys(th.topics))...),
		session.NeedsCluster(acl.AlterConfigs))
	return th, s.RequestError("set the throttle, so nothing was reassigned", err, needs...)
}

// submit starts the reassignments. It sorts the plan, and returns one result for each of its partitions.
func submit(s *session.Session, plan Plan) ([]session.Change, error) {
	plan.sort()
	var req kadm.AlterPartitionAssignmentsReq
	for _, p := range plan.Partitions {
		req.Assign(p.Topic, p.Partition, p.Replicas)
	}
	resp, err := s.Admin.AlterPartitionAssignments(s.Ctx, req)
	if err != nil {
		return nil, s.RequestError("reassign replicas", err, session.NeedsCluster(acl.Alter))
	}
	var all []session.Change
	dirs := describeLogDirs(s, plan.nodesWithLogDirs(), nil)
	for _, p := range plan.Partitions {
		r, answered := resp[p.Topic][p.Partition]
		c := session.Change{
			Name: p.name().String(), Result: "moves", Phrase: "is being reassigned",
			Detail: "to nodes " + kafkatext.JoinIDs(p.Replicas), Err: r.Err,
		}
		switch {
		case !answered:
			c.Err = errors.New("the response does not include it")
		case r.Err != nil && r.ErrMessage != "":
			c.Err = session.BrokerError(r.Err, r.ErrMessage)
		case r.Err == nil:
			c.Err = moveToLogDirs(s, dirs, p)
		}
		all = append(all, c)
	}
	return all, nil
}

// moveToLogDirs moves the replicas of a partition to the log directories that the plan names. It skips nodes that have
// only one directory, as every chronik node does.
func moveToLogDirs(s *session.Session, dirs logDirs, p Assignment) error {
	for i, dir := range p.LogDirs {
		node := p.Replicas[i]
		if dir == anyLogDir || dirs[node] == nil || len(dirs[node].Dirs) < 2 {
			continue
		}
		if err := moveToLogDir(s, p.name(), node, dir); err != nil {
			return fmt.Errorf("its replica on node %d cannot move to %s: %w", node, dir, err)
		}
	}
	return nil
}

func moveToLogDir(s *session.Session, p ident.PartitionName, node int32, dir string) error {
	req := kadm.AlterReplicaLogDirsReq{dir: {p.Topic: {p.Partition: {}}}}
	for {
		resp, err := s.Admin.AlterBrokerReplicaLogDirs(s.Ctx, node, req)
		// The node may not have learned of its new replica yet.
		if err = cmp.Or(err, resp[p.Topic][p.Partition].Err); !errors.Is(err, kerr.ReplicaNotAvailable) {
			return err
		}
		if !tick.Sleep(s.Ctx, 100*time.Millisecond) {
			return err
		}
	}
}
