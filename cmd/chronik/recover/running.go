package recover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/client/adminapi"
	"chronik.dev/chronik/cmd/chronik/cli/endpoints"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/tick"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair/cluster/clusterplan"
)

const (
	brokerTimeout = 3 * time.Second // for the brokers to name their admin endpoints
	// locateTimeout lets a node that was just started begin to reject clients, which is when it names its endpoint.
	locateTimeout = 5 * time.Second
	pollInterval  = 250 * time.Millisecond
	maxKeyBytes   = 1 << 10
)

// runningCluster recovers through a running node. That node makes the plan and coordinates its application, so the
// metadata with its keys never reaches the command.
type runningCluster struct {
	app    *output.App
	client remote.ClientOptions
	admin  endpoints.Flags
}

// AddFlags adds the flags that select a cluster and its admin endpoints.
func (c *runningCluster) AddFlags(cmd *cobra.Command) {
	c.client.AddConnectionFlags(cmd)
	c.admin.Add(cmd)
	c.admin.UsesLocalNode = true
}

// locate finds an admin endpoint.
func (c *runningCluster) locate(ctx context.Context) (*endpoints.Endpoint, error) {
	for start := time.Now(); ; {
		isLast := time.Since(start) >= locateTimeout
		e, err := c.locateOnce(ctx)
		mayAppear := exit.Code(err) == exit.Unreachable || errors.Is(err, adminapi.ErrTokenWithheld)
		if !mayAppear || isLast || !tick.Sleep(ctx, 2*pollInterval) {
			return e, err
		}
	}
}

// findStoppedNode returns the node of this host if it is in maintenance, or if no cluster is named and none responds.
// It returns nil otherwise.
func (c *runningCluster) findStoppedNode(ctx context.Context) (*localnode.Node, error) {
	target, err := c.admin.Target()
	if err != nil {
		return nil, err
	}
	mayBeInMaintenance := target.MayBeInMaintenance(c.app.Host)
	if !target.IsThisHost() && !mayBeInMaintenance {
		return nil, nil
	}
	e, err := c.locate(ctx)
	if exit.Code(err) == exit.Unreachable || (err != nil && mayBeInMaintenance) {
		n, failure := localnode.FindStopped(c.app.Host, err)
		if n != nil && n.IsEmpty() {
			return nil, err
		}
		return n, failure
	} else if err != nil {
		return nil, err
	}
	e.Close()
	if target.Local != nil {
		target.Local.Announce(c.app.Err)
	}
	return nil, nil
}

// locateOnce asks the brokers last, because their credentials may be among the things that are lost.
func (c *runningCluster) locateOnce(ctx context.Context) (*endpoints.Endpoint, error) {
	target, err := c.admin.Target()
	if err != nil {
		return nil, err
	}
	l := endpoints.NewLocator(ctx, target).SkipFiles()
	e, failure := l.FindWaiting()
	if e == nil && target.Admin == "" {
		e, err = l.FindAtDefaultPort()
		failure = cmp.Or(failure, err)
	}
	if e == nil && target.Admin == "" {
		c.client.Timeout = brokerTimeout
		if s, err := c.client.Connect(ctx); err == nil {
			defer s.Close()
			e, err = l.FindThrough(s)
			failure = cmp.Or(err, failure)
		}
	}
	switch {
	case e != nil:
		return e, nil
	case failure == nil:
		failure = exit.Errorf(exit.Unreachable, "no admin endpoint of the cluster responds")
	case exit.Code(failure) == exit.Denied:
		return nil, failure
	}
	return nil, fmt.Errorf("%w; run the command on the host of a running node, and give it that node's "+
		"chronik.admin.listener with --admin HOST:PORT; or give it the data directories of the stopped nodes", failure)
}

// checkUnguarded returns an error if a read-only context guards the cluster.
func (c *runningCluster) checkUnguarded(ctx context.Context) error {
	target, err := c.admin.Target()
	if err != nil {
		return err
	}
	return remote.CheckUnguarded(ctx, target, func() (remote.Cluster, error) {
		e, err := c.locate(ctx)
		if err != nil {
			return remote.Cluster{}, err
		}
		defer e.Close()
		return remote.DescribeEndpoint(e), nil
	})
}

// Plan asks a node for a plan.
func (c *runningCluster) Plan(ctx context.Context, choice clusterplan.Choice) (*clusterplan.Plan, error) {
	e, err := c.locate(ctx)
	if err != nil {
		return nil, err
	}
	defer e.Close()
	encoded, err := json.Marshal(choice)
	if err != nil {
		return nil, err
	}
	var proposal clusterplan.Proposal
	if err := cmp.Or(e.Propose(ctx, encoded, &proposal), proposal.Failure.Err()); err != nil {
		return nil, err
	}
	if proposal.Plan == nil {
		return nil, fmt.Errorf("the admin endpoint at %s has sent no plan", e.Address)
	}
	return proposal.Plan, nil
}

// Apply has a node apply a plan, and follows its progress until ctx ends.
func (c *runningCluster) Apply(
	ctx context.Context, order clusterplan.Order, report func(func(*clusterplan.Progress)),
) error {
	e, err := c.locate(ctx)
	if err != nil {
		return err
	}
	defer func() { e.Close() }() // beginOnThisHost closes an endpoint that it replaces
	e, progress, err := c.beginOnThisHost(ctx, e, order)
	for err == nil {
		report(func(p *clusterplan.Progress) { *p = progress })
		if progress.IsDone {
			return progress.Failure.Err()
		}
		if !tick.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
		var next clusterplan.Progress
		switch {
		case e.Progress(ctx, &next) != nil:
			progress.Waiting = "the admin endpoint at " + e.Address + ", which does not respond"
		case next.Job == "": // the node has lost its process, and a repeated order continues
			progress, err = c.begin(ctx, e, order)
		case next.Job != progress.Job:
			return exit.Errorf(exit.Stale, "another command has taken over, with plan %s", next.Plan)
		default:
			progress = next
		}
	}
	if exit.Code(err) == exit.Unreachable {
		// The node may have staged or committed the plan, and a repeated order continues from there.
		return fmt.Errorf("the node that applies the plan has stopped responding: %w; restart that node if it has "+
			"exited, and then repeat the same command", err)
	}
	return err
}

// beginOnThisHost gives the order to the first node that accepts this user's proof, and returns its endpoint. Only the
// proof shows which node runs on this host, because hosts may have the same paths and addresses.
func (c *runningCluster) beginOnThisHost(
	ctx context.Context, first *endpoints.Endpoint, order clusterplan.Order,
) (*endpoints.Endpoint, clusterplan.Progress, error) {
	progress, failure := c.begin(ctx, first, order)
	if !isUnproven(failure) {
		return first, progress, failure
	}
	for e := range c.admin.Locator(ctx).SkipFiles().FindOthers(first) {
		progress, err := c.begin(ctx, e, order)
		if !isUnproven(err) {
			first.Close()
			return e, progress, err
		}
		e.Close()
		if exit.Code(failure) == exit.Denied && exit.Code(err) != exit.Denied {
			failure = err // the node that cannot write its key may be the one on this host
		}
	}
	return first, progress, failure
}

// unprovenError means that a node has not begun an order, because this user has not proved access to its key.
type unprovenError struct{ error }

func (e unprovenError) Unwrap() error { return e.error }

func unprovenf(code int, format string, args ...any) error {
	return unprovenError{exit.Errorf(code, format, args...)}
}

func isUnproven(err error) bool { return errors.As(err, &unprovenError{}) }

// begin sends the order, with the proof that this user can read the node's data directory if the node asks for that.
func (c *runningCluster) begin(
	ctx context.Context, e *endpoints.Endpoint, order clusterplan.Order,
) (progress clusterplan.Progress, err error) {
	encoded, err := json.Marshal(order)
	if err != nil {
		return progress, err
	}
	// The second proof is for a key that has expired, or that a restart has replaced.
	var proof string
	var challenge *adminv1.Challenge
	for range 3 {
		if challenge, err = e.Apply(ctx, encoded, proof, &progress); challenge == nil {
			return progress, err
		}
		if challenge.IsDiskFull {
			return progress, unprovenf(exit.NoSpace, "the disk of the node at %s is full; free up space or enlarge "+
				"the volume; nothing was changed", e.Address)
		}
		if challenge.Error != "" {
			return progress, unprovenf(exit.Failed, "the node at %s cannot write its key: %s", e.Address,
				challenge.Error)
		}
		if filepath.Base(challenge.KeyFile) != datadir.RecoveryKeyFile {
			break
		}
		key, err := vfs.ReadFile(c.app.Host.FS, challenge.KeyFile, maxKeyBytes)
		if err != nil {
			break
		}
		proof = adminv1.Proof(key, encoded)
	}
	return progress, unprovenf(exit.Denied, "the node at %s applies a plan only for a user who can read its data "+
		"directory, %s; run the command on the host of any node, as the node's user or with sudo; if that is denied "+
		"too, name that node's endpoint with --admin HOST:PORT; nothing was changed", e.Address,
		advice.Escape(filepath.Dir(challenge.KeyFile)))
}
