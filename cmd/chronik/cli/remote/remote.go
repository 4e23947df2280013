// Package remote holds what the commands that talk to a running cluster share: the connection flags, shell completion,
// and the printing of results that several commands have in common.
package remote

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
)

// ClientOptions holds the connection flags of every command that talks to a cluster.
type ClientOptions struct {
	flags      contexts.Settings
	context    string          // value of --context
	target     contexts.Target // set together with dialer
	Timeout    time.Duration
	noPrompt   bool         // fail instead of prompting for a password
	dialer     *dial.Dialer // loaded only once, because loading may prompt for a password
	isChanging bool         // the command is going to change the cluster
}

// Declare is usage.Declare for a command that talks to a cluster. It also adds the connection flags, and lets a
// read-only context reject an invocation that would change the cluster.
func (o *ClientOptions) Declare(a *output.App, cmd *cobra.Command, e usage.Effect) *cobra.Command {
	o.AddFlags(cmd)
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		isSet := func(name string) bool {
			f := cmd.Flags().Lookup(name)
			return f != nil && f.Value.String() != f.DefValue
		}
		if (e == usage.ChangesCluster && !isSet("dry-run")) || (e == usage.ChangesClusterOnApply && isSet("apply")) {
			o.ExpectChange()
		}
		return run(cmd, args)
	}
	return usage.Declare(a, cmd, e)
}

// ExpectChange makes Connect fail for the cluster of a read-only context. A command that does not end with Declare
// calls it itself.
func (o *ClientOptions) ExpectChange() { o.isChanging = true }

// AddFlags adds --bootstrap, --command-config, --context and --timeout to cmd. A Timeout that is set is the default.
func (o *ClientOptions) AddFlags(cmd *cobra.Command) {
	o.AddConnectionFlags(cmd)
	usage.DurationFlag(cmd.Flags(), &o.Timeout, "timeout", cmp.Or(o.Timeout, 15*time.Second),
		"time out after `DURATION`")
}

// AddConnectionFlags adds the flags of AddFlags except --timeout, for commands that define their own.
func (o *ClientOptions) AddConnectionFlags(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.flags.Bootstrap, "bootstrap", "b", "",
		"`HOST:PORT` of a broker, or a comma-separated list (default: $"+usage.EnvBootstrap+
			", then the context, then "+session.DefaultBootstrap+")")
	usage.CompleteFlag(cmd, "bootstrap", cobra.NoFileCompletions)
	usage.CommandConfigFlag(cmd, &o.flags.CommandConfig)
	contexts.AddFlag(cmd, &o.context)
}

// loadDialer reads the client properties file and returns the bootstrap address. contexts.Resolve describes where
// both come from.
func (o *ClientOptions) loadDialer(ctx context.Context) (address string, err error) {
	if o.dialer == nil {
		prompt := output.PasswordPrompt(!o.noPrompt)
		if o.target, err = contexts.Resolve(o.context, o.flags); err != nil {
			return "", err
		}
		if err := o.target.RequireBootstrap(); err != nil {
			return "", err
		}
		dialer, err := dial.Load(o.target.CommandConfig, prompt)
		if err != nil {
			return "", err
		}
		if dialer.Bootstrap() == "" && !o.overridesFileAddress() {
			if err := dialer.CheckAddress(""); err != nil {
				return "", err
			}
		}
		o.dialer = dialer
		o.dialer.Dial = output.HostOf(ctx).Dial
		if !o.noPrompt {
			output.WarnEach(ctx, o.listFileWarnings())
		}
		// Resolve does not read a pipe, so it has missed an address in one.
		if o.context == "" && o.flags.CommandConfig != "" && o.dialer.Bootstrap() != "" {
			o.target = contexts.Target{Settings: o.flags}
		}
	}
	return cmp.Or(o.target.Bootstrap, o.dialer.Bootstrap(), session.DefaultBootstrap), nil
}

// overridesFileAddress reports whether the command would use the same cluster if its client file had an address.
func (o *ClientOptions) overridesFileAddress() bool {
	if o.context != "" || o.flags.Bootstrap != "" {
		return true
	}
	// The file of a context stands after the context's address, and the file in the environment after the address
	// there. The file of a flag stands before both.
	isFromEnvironment := os.Getenv(usage.EnvCommandConfig) != ""
	return o.flags.CommandConfig == "" && o.target.Bootstrap != "" && (o.target.Context == "" || !isFromEnvironment)
}

// listFileWarnings returns the warnings about the client file. An empty file often comes from a template or a program
// that has failed, and was meant to name another cluster.
func (o *ClientOptions) listFileWarnings() []string {
	if !o.dialer.IsFileEmpty() || o.overridesFileAddress() {
		return o.dialer.Warnings()
	}
	return []string{fmt.Sprintf("%s has no settings, so the command uses %s without TLS or authentication; check what "+
		"writes the file, or pass --bootstrap", o.target.CommandConfig,
		cmp.Or(o.target.Bootstrap, session.DefaultBootstrap))}
}

// Scope returns the flags that another command needs to reach the same cluster as the same user. It omits a
// --bootstrap that names the cluster that commands use without any flag.
func (o *ClientOptions) Scope() advice.Scope {
	scope := advice.Scope{Context: o.context, CommandConfig: o.flags.CommandConfig}
	usual, err := contexts.Resolve("", contexts.Settings{})
	if err != nil || o.context != "" ||
		o.flags.Bootstrap != cmp.Or(usual.BootstrapAddress(), session.DefaultBootstrap) {
		scope.Bootstrap = o.flags.Bootstrap
	}
	return scope
}

// NamesBroker reports whether a flag, the environment or a context gives the address of a broker.
func (o *ClientOptions) NamesBroker() bool {
	target, err := contexts.Resolve(o.context, o.flags)
	return err == nil && target.BootstrapAddress() != ""
}

// ForAddress returns options for another address, as if it were given with --bootstrap in place of a context. They
// never prompt for a password.
func (o *ClientOptions) ForAddress(address string) *ClientOptions {
	flags := contexts.Settings{Bootstrap: address, CommandConfig: o.flags.CommandConfig}
	return &ClientOptions{flags: flags, Timeout: o.Timeout, noPrompt: true}
}

// ForContext returns options for a second cluster, with the same timeout.
func (o *ClientOptions) ForContext(name string) *ClientOptions {
	return &ClientOptions{context: name, Timeout: o.Timeout}
}

// ForSettings returns options as if a context, which may be empty, and the settings were given as flags. They never
// prompt for a password.
func ForSettings(context string, flags contexts.Settings) *ClientOptions {
	return &ClientOptions{context: context, flags: flags, noPrompt: true}
}

// Registry returns the schema registry that the flag, the context or the client file names, or nil. o must have
// connected.
func (o *ClientOptions) Registry(flag string) (*dial.Registry, error) {
	return o.dialer.Registry(flag, o.target.SchemaRegistry, output.PasswordPrompt(!o.noPrompt))
}

// DisablePrompt makes later connections fail instead of prompting for a password.
func (o *ClientOptions) DisablePrompt() { o.noPrompt = true }

type sharedKey struct{}

// Share returns a context in which every command connects as o has, whatever its flags, the environment and the
// contexts file say. o must have connected.
func Share(ctx context.Context, o *ClientOptions) context.Context {
	return context.WithValue(ctx, sharedKey{}, o)
}

// Connect opens a session and checks that a broker responds, so that later errors are about the request and not about
// the address.
func (o *ClientOptions) Connect(ctx context.Context, opts ...kgo.Opt) (*session.Session, error) {
	if o.Timeout <= 0 {
		return nil, usage.Errorf("--timeout %v must be positive, for example 15s", o.Timeout)
	}
	if shared, ok := ctx.Value(sharedKey{}).(*ClientOptions); ok {
		own := *o
		*o = *shared
		o.Timeout = own.Timeout
		o.isChanging = own.isChanging
	}
	address, err := o.loadDialer(ctx)
	if err == nil && o.isChanging {
		err = o.target.CheckWritable()
	}
	if err != nil {
		return nil, err
	}
	output.NameCluster(ctx, o.target.Label())
	ctx = output.SetScope(ctx, o.Scope())
	s, err := session.Open(ctx, session.Config{
		Address: address, Dialer: o.dialer, Timeout: o.Timeout, ContextName: o.target.Context,
		SoftwareVersion: SoftwareVersion(), StartAdvice: localnode.AdviseStart(output.HostOf(ctx), address),
	}, opts...)
	if err != nil || !o.isChanging {
		return s, err
	}
	if err := CheckUnguarded(ctx, o.target, func() (Cluster, error) { return DescribeBrokers(s) }); err != nil {
		s.Close()
		return nil, err
	}
	s.RenewTimeout()
	return s, nil
}

// WithSession returns a cobra RunE function that connects, calls do, and closes the session.
func (o *ClientOptions) WithSession(
	do func(s *session.Session, args []string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		s, err := o.Connect(cmd.Context())
		if err != nil {
			return err
		}
		defer s.Close()
		return do(s, args)
	}
}

// SoftwareVersion returns chronik's version in the characters that KIP-511 allows: letters, digits, dots and dashes.
func SoftwareVersion() string {
	clean := strings.Map(func(r rune) rune {
		if r == '.' || r == '-' || (r >= '0' && r <= '9') || (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') {
			return r
		}
		return '-'
	}, output.BuildInfo().Version)
	return cmp.Or(strings.Trim(clean, ".-"), "devel")
}

// Limits on the size of a batch, in bytes.
const (
	DefaultBatchBytes = 1000012  // below Kafka's default of max.message.bytes
	MaxBatchBytes     = 90 << 20 // below Kafka's default of socket.request.max.bytes
)

// ShowPlanProgress prints the progress of a plan that reads the archive, until stop is called.
func ShowPlanProgress(a *output.App, s *session.Session) (stop func()) {
	return s.WatchPlan(func(line string) { fmt.Fprintln(a.Err, line) })
}
