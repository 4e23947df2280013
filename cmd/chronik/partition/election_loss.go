package partition

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/endpoints"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/repair/cluster/clusterplan"
)

// uncleanOptions holds the flags of an unclean election.
type uncleanOptions struct {
	yes, dryRun    bool
	withoutArchive bool
	admin          endpoints.Flags
}

// readInventory returns what `chronik recover` counts for the same elections. It needs an admin endpoint of chronik,
// and returns nil without one.
func (o *uncleanOptions) readInventory(s *session.Session, list []ident.PartitionName) *inventory.Loss {
	ctx, cancel := s.FreshContext()
	defer cancel()
	defer s.RenewTimeout()
	e, _ := o.admin.Locator(ctx).FindThrough(s)
	if e == nil {
		return nil
	}
	defer e.Close()
	choice := clusterplan.Choice{WithoutArchive: o.withoutArchive}
	query, err := json.Marshal(clusterplan.Query{Choice: choice, Elect: list})
	var proposal clusterplan.Proposal
	if err != nil || e.Propose(ctx, query, &proposal) != nil || proposal.Plan == nil || proposal.Plan.IsBlocked {
		return nil
	}
	return &proposal.Plan.Loss
}

// printLoss prints what the elections keep and lose, if an admin endpoint counts that.
func (o *uncleanOptions) printLoss(a *output.App, s *session.Session, list []ident.PartitionName) {
	loss := o.readInventory(s, list)
	if loss == nil {
		return
	}
	output.WriteLines(a.Err, slices.Concat(loss.DescribeTable(inventory.DefaultLines), loss.DescribeGroups()))
	if len(loss.Aborted) > 0 {
		fmt.Fprintf(a.Err, "An election alone may leave transactions hanging; run %s instead.\n",
			o.admin.RecoverStep().Quoted())
	}
}

// electOrSkipArchive lets the waiting partitions continue without the archive, and makes unclean elections in the
// others. A partition that then meets a further obstacle needs another confirmation.
func electOrSkipArchive(
	s *session.Session, set kadm.TopicsSet, confirmed *electionState, waiting []ident.PartitionName,
) (results kadm.ElectLeadersResults, err error) {
	for _, p := range waiting {
		set.Delete(p.Topic, p.Partition)
	}
	results = kadm.ElectLeadersResults{}
	if len(set) > 0 {
		results, err = newUncleanElector(s).electConfirmed(set, confirmed)
	}
	if err != nil || len(waiting) == 0 {
		return results, err
	}
	var skipped operation.SkipArchivePartitions
	s.RenewTimeout()
	err = s.Operate("continue without the archive", session.AnyNode, operation.SkipArchive, true,
		operation.SkipArchivePartitions{Partitions: waiting}, &skipped)
	for _, p := range waiting {
		result := kadm.ElectLeadersResult{Topic: p.Topic, Partition: p.Partition}
		if !slices.Contains(skipped.Partitions, p) {
			result.Err = errChangedMeanwhile
		}
		if results[p.Topic] == nil {
			results[p.Topic] = map[int32]kadm.ElectLeadersResult{}
		}
		results[p.Topic][p.Partition] = result
	}
	return results, err
}
