package broker

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/archive/trash"
	"chronik.dev/chronik/broker/budget"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/recovering"
	"chronik.dev/chronik/internal/advice"
)

// Admin implements the operations that change the cluster metadata on behalf of clients. Each one validates a request
// against the metadata, commits a command, and waits until this node's partitions match the result. They work on any
// node. Admin has no state of its own, and its methods are methods of Broker.
type Admin struct {
	env         *node.Env
	meta        *node.MetaClient
	replication *serving.Replication
	leaders     *serving.LeaderLogs
	trash       *trash.Trash
	deletions   *node.DeletionGate
	budgets     *budget.Set
	recovery    *recovering.Participant
}

// NewRequest is node.MetaClient.NewRequest.
func (a *Admin) NewRequest(hasClientLeft func() bool, isProcedure bool) *node.Request {
	return a.meta.NewRequest(hasClientLeft, isProcedure)
}

// finalizeStep is the next step for an operation that needs a feature which the cluster has not finalized.
var finalizeStep = advice.Command("cluster finalize")

// FeatureUpdate requests a level for a feature of the cluster. Level 0 disables the feature.
type FeatureUpdate struct {
	Name      string
	Level     int16
	Downgrade bool // the level is lower than the current one
}

// UpdateFeatures changes feature levels atomically. It rejects a level that some broker does not support.
func (a *Admin) UpdateFeatures(ctx context.Context, updates []FeatureUpdate, validateOnly bool) error {
	if err := a.meta.AwaitCurrentMetadata(ctx); err != nil {
		return err
	}
	image := a.meta.Image()
	command := &metapb.FinalizeFeatures{}
	for _, u := range updates {
		if err := checkFeatureUpdate(image, u); err != nil {
			return err
		}
		// An update that repeats the current level is left out, so that it needs neither a commit nor a newer format.
		if u.Level != image.Features[u.Name] {
			command.Features = append(command.Features, &metapb.Feature{Name: u.Name, Level: uint32(u.Level)})
		}
	}
	format := metadata.RequiredFormat(command)
	if b := image.FindFormatObstacle(format); b != nil && format > image.Format {
		return node.Errorf(kerr.InvalidUpdateVersion,
			"%s needs a newer release than broker %d runs: upgrade it first, or unregister it if it is gone",
			command.Features[0].Name, b.NodeID)
	}
	if validateOnly || len(command.Features) == 0 {
		return nil
	}
	// The format is raised by a separate command, which must be applied before the command that needs it.
	if format > image.Format {
		if _, err := a.meta.CommitAndReconcile(ctx, &metapb.RaiseFormat{Format: format}); err != nil {
			return err
		}
	}
	if _, err := a.meta.CommitAndReconcile(ctx, command); err != nil {
		return err
	}
	for _, f := range command.Features {
		a.env.Logger.Info("feature finalized", "feature", f.Name, "feature_level", f.Level)
	}
	return nil
}

// checkFeatureUpdate rejects a level that this release does not support, and one that contradicts u.Downgrade.
func checkFeatureUpdate(image *metadata.Image, u FeatureUpdate) error {
	reject := func(format string, args ...any) error {
		return node.Errorf(kerr.InvalidUpdateVersion, "feature "+format, append([]any{u.Name}, args...)...)
	}
	supported, ok := metadata.LookupFeature(u.Name)
	current := image.Features[u.Name]
	switch {
	case !ok:
		return reject("%q is unknown to this release")
	case u.Level < supported.Min || u.Level > supported.Max:
		return reject("%s has the levels %d to %d, not %d", supported.Min, supported.Max, u.Level)
	case u.Level < current && !u.Downgrade:
		return reject("%s is at level %d: a change to %d must be requested as a downgrade", current, u.Level)
	case u.Level > current && u.Downgrade:
		return reject("%s is at level %d: %d is not a downgrade", current, u.Level)
	}
	return nil
}
