// Package quota implements `chronik quota`, which lists, sets and removes client quotas.
package quota

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/quotatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
)

const quotaArgumentsHelp = `ENTITY is one of:
  user:NAME    a user
  client:ID    a client ID of any user; together with user:NAME, of that user only
  address:IP   connections from an IP address
  users        the default for users that have no quota
  clients      the default for client IDs; together with user:NAME, for that user's client IDs
  addresses    the default for IP addresses

Each node enforces quotas separately. KEY=RATE is one of:
  produce=10MiB/s    produced bytes per second
  fetch=10MiB/s      fetched bytes per second
  requests=50%       share of the time of one request handler thread
  changes=5/s        partitions created or deleted per second
  connections=10/s   new connections per second from an IP address`

// Command returns `chronik quota` with its subcommands.
func Command(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "quota",
		Short: "List, set and remove client quotas",
		Long: `Manage client quotas. A client that exceeds a quota is throttled, not rejected: the broker tells it
how long to wait, and does not read its next request before then. The most specific quota applies: a
quota for a user and a client ID takes precedence over one for the user, which takes precedence over
one for the client ID.`,
		Example: `  chronik quota list
  chronik quota set user:alice produce=10MiB/s`,
		GroupID: usage.GroupAdminister,
	}
	return usage.CommandGroup(cmd, newQuotaListCommand(a), newQuotaSetCommand(a), newQuotaRemoveCommand(a))
}

type quotaTotals struct {
	Entities int `json:"entities"`
}

func newQuotaListCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	cmd := &cobra.Command{
		Use:   "list [user:NAME | client:ID | address:IP | users | clients | addresses]...",
		Short: "List quotas",
		Long:  "List all quotas, or those of one user, client ID or IP address.",
		Example: `  chronik quota list
  chronik quota list user:alice -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			wanted, rest, err := quotatext.ParseEntity(args)
			if err == nil && len(rest) > 0 {
				err = usage.Errorf("%q is not a quota entity; use user:NAME, client:ID or address:IP", rest[0])
			}
			if err != nil {
				return err
			}
			s, err := o.Connect(cmd.Context())
			if err != nil {
				return err
			}
			defer s.Close()
			all, err := session.DescribeQuotas(s)
			if err != nil {
				return err
			}
			if len(wanted) > 0 {
				all = slices.DeleteFunc(all, func(q kadm.DescribedClientQuota) bool {
					return !quotatext.SameEntity(q.Entity, wanted)
				})
			}
			return printQuotas(a, "quota-list", all)
		},
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	return o.Declare(a, cmd, usage.ReadOnly)
}

func printQuotas(a *output.App, kind string, all kadm.DescribedClientQuotas) error {
	p := a.NewPrinter(kind, &output.Tabular[quotatext.Entry, quotaTotals]{
		Headers: []string{"entity", "quotas"},
		Row: func(q quotatext.Entry) []string {
			return []string{quotatext.FormatEntity(q.Described.Entity), quotatext.FormatQuotas(q.Described.Values)}
		},
		Empty: "no quotas are set",
	})
	for _, q := range all {
		p.Add(quotatext.NewEntry(q))
	}
	return p.Close(quotaTotals{len(all)})
}

// quotaChangeOptions holds the flags of the commands that change quotas.
type quotaChangeOptions struct {
	remote.ClientOptions
	dryRun bool
}

func newQuotaSetCommand(a *output.App) *cobra.Command {
	o := &quotaChangeOptions{}
	cmd := &cobra.Command{
		Use:   "set ENTITY... KEY=RATE...",
		Short: "Set quotas for a user, a client ID or an IP address",
		Long: "Set quotas for a user, a client ID or an IP address. The entity's other quotas are kept.\n\n" +
			quotaArgumentsHelp,
		Example: `  chronik quota set user:alice produce=10MiB/s fetch=20MiB/s
  chronik quota set users requests=50%
  chronik quota set user:alice client:report fetch=1MiB/s --dry-run`,
		Args: cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			entity, pairs, err := quotatext.ParseEntity(args)
			if err == nil && len(entity) == 0 {
				err = usage.Errorf(
					"%q is not a quota entity; use user:NAME, client:ID, address:IP, users, clients or addresses",
					args[0])
			} else if err == nil && len(pairs) == 0 {
				err = usage.Errorf("nothing to set: add KEY=RATE, for example produce=10MiB/s")
			} else if err == nil {
				err = quotatext.CheckEntity(entity)
			}
			if err != nil {
				return err
			}
			var ops []kadm.AlterClientQuotaOp
			for _, pair := range pairs {
				word, text, _ := strings.Cut(pair, "=")
				key, unit, err := quotatext.LookupKey(word, entity)
				if err != nil {
					return err
				}
				value, err := kafkatext.ParseRate(text, unit)
				if err != nil {
					return err
				}
				ops = append(ops, kadm.AlterClientQuotaOp{Key: key, Value: value})
			}
			return o.run(a, cmd, entity, func(s *session.Session) ([]kadm.AlterClientQuotaOp, error) {
				if user := entity[0]; user.Type == "user" && user.Name != nil {
					for _, warning := range s.FindMisspelledUsers(*user.Name) {
						a.Warn(warning)
					}
				}
				return ops, nil
			})
		},
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	usage.DryRunFlag(cmd, &o.dryRun)
	return o.Declare(a, cmd, usage.ChangesCluster)
}

func newQuotaRemoveCommand(a *output.App) *cobra.Command {
	o := &quotaChangeOptions{}
	cmd := &cobra.Command{
		Use:   "remove ENTITY... [KEY...]",
		Short: "Remove quotas",
		Long: "Remove the given quotas, or all quotas, from a user, a client ID or an IP address. A less specific " +
			"quota then applies, if there is one.\n\n" + quotaArgumentsHelp,
		Example: `  chronik quota remove user:alice
  chronik quota remove user:alice client:report fetch`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			entity, names, err := quotatext.ParseEntity(args)
			if err == nil && len(entity) == 0 {
				err = usage.Errorf(
					"%q is not a quota entity; use user:NAME, client:ID, address:IP, users, clients or addresses",
					args[0])
			}
			if err != nil {
				return err
			}
			var ops []kadm.AlterClientQuotaOp
			for _, name := range names {
				key, _, err := quotatext.LookupKey(name, entity)
				if err != nil {
					return err
				}
				ops = append(ops, kadm.AlterClientQuotaOp{Key: key, Remove: true})
			}
			return o.run(a, cmd, entity, func(s *session.Session) ([]kadm.AlterClientQuotaOp, error) {
				return planQuotaRemoval(s, entity, ops)
			})
		},
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	usage.DryRunFlag(cmd, &o.dryRun)
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// planQuotaRemoval returns named, or operations that remove all quotas of the entity if named is empty. It fails if the
// entity has no quotas.
func planQuotaRemoval(
	s *session.Session, entity kadm.ClientQuotaEntity, named []kadm.AlterClientQuotaOp,
) ([]kadm.AlterClientQuotaOp, error) {
	all, err := session.DescribeQuotas(s)
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(all, func(q kadm.DescribedClientQuota) bool {
		return quotatext.SameEntity(q.Entity, entity)
	})
	if at < 0 {
		return nil, exit.Errorf(exit.NotFound,
			"no quotas are set for %s; %s lists all quotas", quotatext.FormatEntity(entity), s.Quoted("quota list"))
	}
	if len(named) > 0 {
		return named, nil
	}
	for _, v := range all[at].Values {
		named = append(named, kadm.AlterClientQuotaOp{Key: v.Key, Remove: true})
	}
	return named, nil
}

// run changes the quotas of one entity atomically and prints the result.
func (o *quotaChangeOptions) run(
	a *output.App, cmd *cobra.Command, entity kadm.ClientQuotaEntity, plan func(
		*session.Session,
	) ([]kadm.AlterClientQuotaOp, error),
) error {
	s, err := o.Connect(cmd.Context())
	if err != nil {
		return err
	}
	defer s.Close()
	ops, err := plan(s)
	if err != nil {
		return err
	}
	alter := s.Admin.AlterClientQuotas
	if o.dryRun {
		alter = s.Admin.ValidateAlterClientQuotas
	}
	altered, err := alter(s.Ctx, []kadm.AlterClientQuotaEntry{{Entity: entity, Ops: ops}})
	if err != nil {
		return s.RequestError("change the quotas of "+quotatext.FormatEntity(entity), err,
			session.NeedsCluster(acl.AlterConfigs))
	}
	var set kadm.ClientQuotaValues
	var removed []string
	for _, op := range ops {
		if op.Remove {
			removed = append(removed, quotatext.ShortName(op.Key))
		} else {
			set = append(set, kadm.ClientQuotaValue{Key: op.Key, Value: op.Value})
		}
	}
	result := "has "
	if o.dryRun {
		result = "would have "
	}
	if len(removed) > 0 {
		result += "no " + strings.Join(removed, ", ") + " quota"
	} else {
		result += quotatext.FormatQuotas(set)
	}
	var all []session.Change
	for _, r := range altered {
		all = append(all, session.Change{
			Name: quotatext.FormatEntity(entity), Result: result, Err: session.BrokerError(r.Err, r.ErrMessage),
		})
	}
	return remote.ReportChanges(a, s, "quota-"+cmd.Name(), "change the quotas of", "", all,
		session.NeedsCluster(acl.AlterConfigs))
}
