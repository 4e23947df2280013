// Package top implements `chronik top`, the terminal dashboard. It parses the flags, and finds and opens the admin
// endpoints or a recording; package tui draws the dashboard.
package top

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"chronik.dev/chronik/cmd/chronik/administer/adminapi"
	"chronik.dev/chronik/cmd/chronik/administer/remote"
	"chronik.dev/chronik/cmd/chronik/contexts"
	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/tui"
	"chronik.dev/chronik/tui/live"
)

const onceWidth = 100 // columns, if the output is not a terminal

// topOptions holds the flags of `chronik top`.
type topOptions struct {
	admin, screen, record, play string
	once, ascii                 bool
	client                      remote.ClientOptions
	access                      adminapi.Access
}

// Command returns `chronik top`.
func Command(a *output.App) *cobra.Command {
	o := &topOptions{}
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Monitor a node or a cluster in a live dashboard",
		Long: `Monitor a node or a cluster in a live dashboard: health, throughput, latency, headroom, topics,
the leader and ISR of each partition, consumer group lag and its cause, clients, Raft, recovery
progress and events.

The command finds the cluster as other commands do, and reads the addresses of the nodes' admin
endpoints from their settings. --admin skips that step. It then polls every node every 2 seconds, and
shows what it cannot reach as unknown. Press ? for all keys. No key changes the cluster.

With --once or -o, or without a terminal, the command polls once, prints the result and exits (with
code 11 if no node responds). Set NO_COLOR in the environment to disable colors.`,
		Example: `  chronik top
  chronik top --bootstrap db1.example.org:9092 --screen groups
  chronik top --admin https://db1.example.org:9644 --admin-ca ca.pem --admin-token-file token
  chronik top --once
  chronik top -o json`,
		GroupID: usage.GroupObserve,
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runTop(a, o, cmd) },
	}
	f := cmd.Flags()
	f.StringVar(&o.admin, "admin", "", "admin endpoint as `HOST:PORT` or https://HOST:PORT, or a comma-separated "+
		"list; one node is enough to discover its cluster (default: $"+usage.EnvAdminListen+
		", then the context, then the endpoints of the brokers at --bootstrap)")
	f.StringVar(&o.access.CA, "admin-ca", "", "`FILE` with the CA certificate for HTTPS endpoints (default: $"+
		usage.EnvAdminCA+
		", then the system's CAs)")
	o.client.AddConnectionFlags(cmd)
	cmd.Flag("command-config").Usage = "client properties `FILE` with TLS and SASL settings; HTTPS endpoints use its " +
		"ssl.truststore.location and ssl.keystore.location (default: $" + usage.EnvCommandConfig + ")"
	f.StringVar(&o.access.TokenFile, "admin-token-file", "",
		"`FILE` with the authentication token for the admin endpoint (default: $"+usage.EnvAdminToken+")")
	f.StringVar(&o.screen, "screen", "", "`NAME` of the initial screen: "+strings.Join(tui.Screens(), ", "))
	f.BoolVar(&o.once, "once", false, "poll once, print the result and exit")
	f.BoolVar(&o.ascii, "ascii", false, "use only ASCII characters")
	f.StringVar(&o.record, "record", "", "record every response to `FILE`, which must not exist")
	f.StringVar(&o.play, "play", "", "replay a recorded `FILE` instead of polling a node")
	usage.FormatFlag(a, cmd)
	// This fails only if the flag does not exist.
	_ = cmd.RegisterFlagCompletionFunc("screen",
		cobra.FixedCompletions(tui.Screens(), cobra.ShellCompDirectiveNoFileComp))
	_ = cmd.RegisterFlagCompletionFunc("admin", cobra.NoFileCompletions)
	return usage.WithEffect(cmd, usage.ReadOnly)
}

// runTop shows the dashboard, or prints one screen of it.
func runTop(a *output.App, o *topOptions, cmd *cobra.Command) (err error) {
	if screens := tui.Screens(); o.screen != "" && !slices.Contains(screens, o.screen) {
		return usage.Errorf("unknown screen %q; valid screens are %s", o.screen, strings.Join(screens, ", "))
	}
	found := endpoints{addresses: defaultAdmin}
	var selection tui.Selection
	if o.play == "" {
		flag := func(name string) string { return cmd.Flag(name).Value.String() }
		target, err := contexts.ResolveWithAdmin(flag("context"), contexts.Settings{
			Bootstrap: flag("bootstrap"), CommandConfig: flag("command-config"), Admin: o.admin,
			AdminCA: o.access.CA, AdminTokenFile: o.access.TokenFile,
		})
		if err != nil {
			return err
		}
		selection = tui.Selection{NamesBroker: target.BootstrapAddress() != "", Flags: advice.Scope{
			Context: flag("context"), Bootstrap: flag("bootstrap"), CommandConfig: flag("command-config"),
			Admin: o.admin, AdminCA: o.access.CA, AdminTokenFile: o.access.TokenFile,
		}}
		o.access = adminapi.Access{
			CA: target.AdminCA, TokenFile: target.AdminTokenFile, CommandConfig: target.CommandConfig,
		}
		if found, err = o.findEndpoints(cmd.Context(), target); err != nil {
			return err
		}
	}
	source, done, err := o.openSource(found)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, done()) }()
	options := tui.Options{
		Source: source, Address: found.addresses, Theme: tui.Color, Screen: o.screen, Selection: selection,
	}
	if !a.UseColor() {
		options.Theme = tui.Mono
	}
	if o.ascii {
		options.Theme = options.Theme.ASCII()
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	in, out := terminalFile(a.In), terminalFile(a.Out)
	if o.once || a.Format != output.FormatTable || in == nil || out == nil {
		return printOnce(a, ctx, options, found, out)
	}
	// The nodes of a cluster that a broker has described are running, so waiting for them would not help.
	if found.bootstrap != "" {
		if err := found.pollError(source.Poll(ctx, live.PollRequest{})); err != nil {
			return err
		}
	}
	return tui.Run(ctx, options, in, out)
}

// openSource returns the live endpoints or a recording as a source, and a function that closes it.
func (o *topOptions) openSource(found endpoints) (source live.Source, done func() error, err error) {
	none := func() error { return nil }
	if o.play != "" {
		f, err := os.Open(o.play)
		if err != nil {
			return nil, nil, err
		}
		rec, err := live.ReadRecording(f)
		return rec, none, errors.Join(err, f.Close())
	}
	var all []string
	for _, a := range strings.Split(found.addresses, ",") {
		if a = strings.TrimSpace(a); a != "" && !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	if len(all) == 0 {
		return nil, nil, usage.Errorf("--admin %q has no endpoint; use HOST:PORT or a comma-separated list",
			found.addresses)
	}
	access, err := o.access.Resolve(all)
	if err != nil {
		return nil, nil, err
	}
	nodes := live.NewClusterSource(access, all...)
	nodes.ClusterID = found.clusterID
	source = nodes
	if o.record == "" {
		return source, none, nil
	}
	f, err := os.OpenFile(o.record, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot record: %w", err)
	}
	r := &live.Recorder{Source: source, To: f}
	return r, func() error { return errors.Join(r.Err, f.Close()) }, nil
}

// terminalFile returns stream as a file if it is a terminal, and nil otherwise.
func terminalFile(stream any) *os.File {
	if f, ok := stream.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return f
	}
	return nil
}

// printOnce polls once and prints the result.
func printOnce(a *output.App, ctx context.Context, o tui.Options, found endpoints, out *os.File) error {
	width := onceWidth
	if out != nil {
		if w, _, err := term.GetSize(int(out.Fd())); err == nil && w > 0 {
			width = w
		}
	}
	var text strings.Builder
	s, err := tui.Once(ctx, o, &text, width)
	if err != nil {
		return err
	}
	if err := found.pollError(s); err != nil {
		return err
	}
	return output.PrintDocument(a, "top", s, func(_ *live.Snapshot, w io.Writer) error {
		_, err := io.WriteString(w, text.String())
		return err
	})
}
