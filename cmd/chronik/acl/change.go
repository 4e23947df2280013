package acl

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/useraccess"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// aclChangeOptions holds the flags of the commands that add or remove ACLs.
type aclChangeOptions struct {
	remote.ClientOptions
	acltext.Roles
	host        string
	dryRun, yes bool
}

const ownLossHelp = `If you would lose access yourself, the command asks for confirmation; without a terminal, pass --yes.

`

// newACLAddCommand returns `acl allow` or `acl deny`, depending on permission.
func newACLAddCommand(a *output.App, permission acl.Permission) *cobra.Command {
	o := &aclChangeOptions{}
	cmd := &cobra.Command{
		Use:   "allow PRINCIPAL [OPERATION...] RESOURCE...",
		Short: "Add ACLs that allow operations",
		Long: `Allow a principal to perform operations on resources. Existing ACLs are kept.

` + ownLossHelp + aclArgumentsHelp + `

--producer and --consumer are shorthands for the operations that most clients need.`,
		Example: `  chronik acl allow alice read 'topic:pay*' group:billing
  chronik acl allow alice --producer topic:orders
  chronik acl allow alice --consumer topic:orders group:billing`,
		Args:              cobra.MinimumNArgs(2),
		ValidArgsFunction: completeACLArguments(&o.ClientOptions),
	}
	f := cmd.Flags()
	if permission == acl.Deny {
		cmd.Use, cmd.Short = strings.Replace(cmd.Use, "allow", "deny", 1), "Add ACLs that deny operations"
		cmd.Long = "Deny a principal operations on resources. A deny ACL takes precedence over every allow ACL. Use " +
			"'chronik acl remove' to remove it.\n\n" + ownLossHelp + aclArgumentsHelp
		cmd.Example = `  chronik acl deny bob write topic:orders
  chronik acl deny '*' delete 'topic:*' --host 10.0.0.7`
	} else {
		f.BoolVar(&o.Producer, "producer", false,
			"allow write, describe and create on the topics, and write and describe on the transactional IDs")
		f.BoolVar(&o.Consumer, "consumer", false, "allow read and describe on the topics, and read on the groups")
	}
	f.StringVar(&o.host, "host", acl.Wildcard,
		"apply only to clients at this IP `ADDRESS` or in this CIDR range; * matches any address")
	usage.ConfirmFlags(cmd, &o.yes, &o.dryRun)
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return o.add(a, cmd, permission, args) }
	return o.Declare(a, cmd, usage.ChangesCluster)
}

func (o *aclChangeOptions) add(a *output.App, cmd *cobra.Command, permission acl.Permission, args []string) error {
	wanted, err := acltext.ParseSelection(args, true)
	if err != nil {
		return usage.Error(err)
	}
	all, err := wanted.Bindings(o.Roles, permission, o.host)
	if err != nil {
		return usage.Error(err)
	}
	s, err := o.Connect(cmd.Context())
	if err != nil {
		return err
	}
	defer s.Close()
	if user, isUser := strings.CutPrefix(wanted.Principal, "User:"); isUser {
		for _, warning := range s.FindMisspelledUsers(user) {
			a.Warn(warning)
		}
	}
	existing, listErr := session.DescribeACLs(s)
	// If the cluster rejects the listing, its response to the change says better what is missing.
	isRejected := errors.Is(listErr, session.ErrNoAuthorizer) || exit.Code(listErr) == exit.Denied
	if listErr != nil && (o.dryRun || !isRejected) {
		return listErr
	}
	if listErr == nil {
		if err := o.confirmAddition(a, s, useraccess.Change{Existing: existing, Added: all}); err != nil {
			return err
		}
	}
	if o.dryRun {
		return printACLs(a, "acl-"+cmd.Name(), all, "dry run: ", "")
	}
	results, err := session.CreateACLs(s, all)
	if err != nil {
		return err
	}
	var failures []error
	var created []acl.Binding
	for i, err := range results {
		if err == nil {
			created = append(created, all[i])
		} else {
			failure := session.ACLRequestError(s, "create the ACL ("+acltext.Sentences(all[i : i+1])[0]+")", err,
				acl.Alter)
			if len(failures) == 0 {
				failures = append(failures, failure)
			}
		}
	}
	if len(created) > 0 {
		err = printACLs(a, "acl-"+cmd.Name(), created, "", "")
	}
	if len(created) > 0 && listErr != nil {
		a.Warn("it is unknown who has lost access, because the cluster has not listed its ACLs")
	}
	if permission == acl.Allow && err == nil {
		warnAboutDenyACLs(s, a.Err, existing, created)
	}
	return errors.Join(append(failures, err)...)
}

// confirmAddition prints the losses of access that new ACLs do not state themselves, and asks for consent if the caller
// loses access.
func (o *aclChangeOptions) confirmAddition(a *output.App, s *session.Session, c useraccess.Change) error {
	review := useraccess.ReviewChange(s, c)
	for _, summary := range useraccess.Summarize(review.Select(useraccess.Closed)) {
		a.Warn("the first ACL of a resource closes it to all other requests: " + summary.Text)
	}
	if len(review.OwnLosses) == 0 {
		return nil
	}
	defer s.RenewTimeout() // the prompt may take any time
	return a.ConfirmChange(o.yes || o.dryRun, review.DescribeOwnLosses())
}

// warnAboutDenyACLs prints the deny ACLs that override the allow ACLs that were just created, because the new ACLs
// would otherwise seem to have no effect.
func warnAboutDenyACLs(s *session.Session, w io.Writer, all, created []acl.Binding) {
	overriding := slices.DeleteFunc(all, func(d acl.Binding) bool {
		return d.Permission != acl.Deny || !slices.ContainsFunc(created, func(b acl.Binding) bool {
			wanted := acltext.Selection{
				Principal: b.Principal, Operations: []acl.Operation{b.Operation},
				Resources: []acltext.Resource{{Kind: b.Resource, Pattern: b.Pattern, Name: b.Name}},
			}
			return wanted.Matches(d, false) && acl.HostsOverlap(d.Host, b.Host)
		})
	})
	for _, line := range acltext.Sentences(overriding) {
		fmt.Fprintf(w, "a deny ACL takes precedence: %s; use %s to remove it\n", line, s.Quoted("acl remove"))
	}
}

func newACLRemoveCommand(a *output.App) *cobra.Command {
	o := &aclChangeOptions{}
	cmd := &cobra.Command{
		Use:   "remove [PRINCIPAL] [OPERATION...] [RESOURCE...]",
		Short: "Remove allow and deny ACLs",
		Long: `Remove the allow and deny ACLs that match the arguments exactly. An argument that is omitted
matches every ACL. The command shows the ACLs, who gains access without them and what you lose
yourself. It then asks for confirmation; without a terminal, pass --yes.

` + aclArgumentsHelp,
		Example: `  chronik acl remove alice read 'topic:pay*'
  chronik acl remove alice --yes
  chronik acl remove topic:orders --dry-run`,
		Args:              cobra.MinimumNArgs(1),
		RunE:              func(cmd *cobra.Command, args []string) error { return o.remove(a, cmd, args) },
		ValidArgsFunction: completeACLArguments(&o.ClientOptions),
	}
	f := cmd.Flags()
	f.StringVar(&o.host, "host", "",
		"remove only ACLs for this IP `ADDRESS` or CIDR range; * selects the ACLs that apply to any address")
	f.BoolVar(&o.Producer, "producer", false, "remove the ACLs that 'acl allow --producer' adds")
	f.BoolVar(&o.Consumer, "consumer", false,
		"remove the ACLs that 'acl allow --consumer' adds; both shorthands include describe on the topics")
	usage.ConfirmFlags(cmd, &o.yes, &o.dryRun)
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// parseRemoval returns a function that selects the ACLs that the arguments and the shorthands name, for any host.
func (o *aclChangeOptions) parseRemoval(args []string) (func([]acl.Binding) []acl.Binding, error) {
	wanted, err := acltext.ParseSelection(args, false)
	if err != nil {
		return nil, err
	}
	if !o.Producer && !o.Consumer {
		return func(all []acl.Binding) []acl.Binding { return filterACLs(all, &wanted, true) }, nil
	}
	if wanted.Principal == "" {
		return nil, errors.New("--producer and --consumer need a principal")
	}
	granted, err := wanted.Bindings(o.Roles, acl.Allow, acl.Wildcard)
	return func(all []acl.Binding) []acl.Binding {
		return slices.DeleteFunc(all, func(b acl.Binding) bool {
			b.Host = acl.Wildcard
			return !slices.Contains(granted, b)
		})
	}, err
}

func (o *aclChangeOptions) remove(a *output.App, cmd *cobra.Command, args []string) error {
	selectACLs, err := o.parseRemoval(args)
	if err != nil {
		return usage.Error(err)
	}
	s, err := o.Connect(cmd.Context())
	if err != nil {
		return err
	}
	defer s.Close()
	existing, err := session.DescribeACLs(s)
	if err != nil {
		return err
	}
	all := slices.DeleteFunc(selectACLs(slices.Clone(existing)), func(b acl.Binding) bool {
		return o.host != "" && !acl.SameHost(b.Host, o.host)
	})
	if len(all) == 0 {
		// The ACL may be in a request that is delayed. Even an empty revocation keeps that from taking effect.
		if !o.dryRun {
			_ = session.RequestACLDeletion(s, nil) // the result is the same for a user who may not alter ACLs
		}
		return exit.Errorf(exit.NotFound,
			"no ACL matches these arguments exactly; %s lists all ACLs", s.Quoted("acl list"))
	}
	review := useraccess.ReviewChange(s, useraccess.Change{Existing: existing, Removed: all})
	warnAboutWidening(a, review)
	if len(review.OwnLosses) > 0 {
		a.Warn(review.DescribeOwnLosses())
	}
	if o.dryRun {
		return printACLs(a, "acl-remove", all, "dry run: would remove: ", "")
	}
	consequence := fmt.Sprintf("this removes %s: %s", humanize.Count(len(all), "ACL"),
		strings.Join(acltext.Sentences(all), "; "))
	if err := a.Confirm(o.yes, consequence, "remove"); err != nil {
		return err
	}
	if err := session.DeleteACLs(s, all); err != nil {
		return err
	}
	return printACLs(a, "acl-remove", all, "removed: ", "")
}

// warnAboutWidening prints the access that principals gain although no new ACL grants it.
func warnAboutWidening(a *output.App, r *useraccess.Review) {
	for _, d := range r.Select(useraccess.Widened) {
		a.Warn("this can widen access: " + d.String())
	}
}
