// Package contexts decides from flags, the environment and the user's named contexts which cluster a command talks to.
// A context holds addresses and the paths of credential files, never a credential itself.
package contexts

import (
	"cmp"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/config/clientfile"
	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/userfile"
	"chronik.dev/chronik/internal/vfs"
)

// Target is the cluster that a command talks to.
type Target struct {
	// Settings has an empty address if nothing names one. The command then uses bootstrap.servers of CommandConfig, or
	// its default address.
	Settings
	Context string // the name of the context in use; empty if there is none
	// IsRedirected means that a flag has replaced the addresses of the context.
	IsRedirected bool
	// Local is the node of this host, if its settings have supplied the admin endpoint. given is Settings without them.
	Local *localnode.Node
	given Settings
}

// AddFlag adds --context to a command that connects to a cluster.
func AddFlag(cmd *cobra.Command, name *string) {
	cmd.Flags().StringVar(name, "context", "", "connect with the settings of the context `NAME` (default: $"+
		usage.EnvContext+", then the current context; neither is used if you pass an address such as --bootstrap)")
	// An empty value, as from an unset shell variable, must not fall back to the current context.
	check := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("context") && *name == "" {
			return usage.Errorf("--context is empty; 'chronik context list' lists all contexts")
		}
		if check != nil {
			return check(cmd, args)
		}
		return nil
	}
	usage.CompleteFlag(cmd, "context", CompleteNames)
}

// Resolve returns the target of a command that uses the Kafka protocol. name is the value of --context, and flags holds
// the values of the other connection flags. The first of these that is given selects the cluster:
//
//  1. --context. Other flags override single settings of the context, and the environment is ignored.
//  2. An address in a flag, or in the properties file that a flag names.
//  3. The context or the address in the environment. Both together are an error.
//  4. The current context of the contexts file.
//
// In cases 2 and 3, an address selects no context, so the credentials of a context never go to another cluster by
// accident. A read-only context still guards its cluster; see remote.CheckUnguarded.
func Resolve(name string, flags Settings) (Target, error) {
	return resolve(name, flags, Settings{
		Bootstrap: os.Getenv(usage.EnvBootstrap), CommandConfig: os.Getenv(usage.EnvCommandConfig),
	})
}

// ResolveWithAdmin is Resolve for a command that also uses the admin endpoint, whose address selects a cluster as a
// bootstrap address does.
func ResolveWithAdmin(name string, flags Settings) (Target, error) {
	return resolve(name, flags, Settings{
		Bootstrap: os.Getenv(usage.EnvBootstrap), CommandConfig: os.Getenv(usage.EnvCommandConfig),
		Admin: os.Getenv(usage.EnvAdminListen), AdminCA: os.Getenv(usage.EnvAdminCA),
		AdminTokenFile: os.Getenv(usage.EnvAdminToken),
	})
}

func resolve(name string, flags, env Settings) (Target, error) {
	given := flags
	if name == "" {
		given = override(env, flags)
		if flags.AddressVariable() != "" {
			// An address in the file of a flag also replaces those of the environment.
			given.Bootstrap = flags.Bootstrap
			given.Admin = flags.Admin
			return Target{Settings: given}, nil
		}
		name = os.Getenv(usage.EnvContext)
		if variable := given.AddressVariable(); variable != "" && name != "" {
			return Target{}, usage.Errorf("both %s and %s select a cluster; unset one of them, or pass --context or "+
				"--bootstrap", usage.EnvContext, variable)
		} else if variable != "" {
			return Target{Settings: given}, nil
		}
	}
	f, err := LoadFile()
	if err != nil {
		return Target{}, err
	}
	if name = cmp.Or(name, f.Current); name == "" {
		return Target{Settings: given}, nil
	}
	saved, err := f.Lookup(name)
	if err != nil {
		return Target{}, err
	}
	// The address is fixed here, so that --command-config changes the credentials and not the cluster.
	saved.Bootstrap = saved.BootstrapAddress()
	target := Target{Settings: override(saved, given), Context: name, IsRedirected: given.Bootstrap+given.Admin != ""}
	if target.Bootstrap == "" && target.Admin == "" {
		return Target{}, missingAddress(name)
	}
	return target, nil
}

// CheckClientFile returns an error if the client properties file is unusable. BootstrapAddress is then empty, although
// the file may name a cluster.
func (t Target) CheckClientFile() error {
	client, err := ReadClientProperties(t.CommandConfig)
	if err == nil && client.BootstrapErr != nil {
		return usage.Error(client.BootstrapErr)
	}
	return err
}

// RequireBootstrap returns an error if the target is a context without a bootstrap address. A command must not fall
// back to its default address then, which belongs to another cluster.
func (t Target) RequireBootstrap() error {
	if t.Context != "" && t.Bootstrap == "" {
		return missingAddress(t.Context)
	}
	return nil
}

// CheckWritable returns an error if the target is a read-only context.
func (t Target) CheckWritable() error {
	if !t.ReadOnly {
		return nil
	}
	return exit.Refusedf("refused: %s is read-only; nothing was changed. Pass another --context, or allow changes "+
		"with %s", t.Label(), advice.Command("context set", t.Context).Switch("--read-write").Quoted())
}

func missingAddress(name string) error {
	return usage.Errorf("context %s has no bootstrap address; add one with %s", name,
		advice.Command("context set", name).Flag("--bootstrap", "HOST:PORT").Quoted())
}

// Label names the context for a prompt, as in "context prod (db1:9092)". It is empty if no context is in use.
func (t Target) Label() string {
	if t.Context == "" {
		return ""
	}
	return fmt.Sprintf("context %s (%s)", t.Context, cmp.Or(t.Bootstrap, t.Admin))
}

// override returns base with the fields that are set in higher. The two addresses are replaced together, because they
// must belong to one cluster.
func override(base, higher Settings) Settings {
	if higher.Bootstrap != "" || higher.Admin != "" {
		base.Bootstrap = higher.Bootstrap
		base.Admin = higher.Admin
	}
	base.CommandConfig = cmp.Or(higher.CommandConfig, base.CommandConfig)
	base.AdminCA = cmp.Or(higher.AdminCA, base.AdminCA)
	base.AdminTokenFile = cmp.Or(higher.AdminTokenFile, base.AdminTokenFile)
	return base
}

// AddressVariable returns the environment variable that corresponds to the setting which names an address, or "" if no
// setting does.
func (s Settings) AddressVariable() string {
	switch {
	case s.Bootstrap != "":
		return usage.EnvBootstrap
	case s.Admin != "":
		return usage.EnvAdminListen
	case s.BootstrapAddress() != "":
		return usage.EnvCommandConfig
	}
	return ""
}

// BootstrapAddress returns Bootstrap or, if that is empty, bootstrap.servers of the properties file. If that file is
// unusable, it returns "", and the command reports the error when it loads its credentials. A pipe is left
// for the command to read.
func (s Settings) BootstrapAddress() string {
	if s.Bootstrap != "" || !dial.IsRegularFile(s.CommandConfig) {
		return s.Bootstrap
	}
	client, err := ReadClientProperties(s.CommandConfig)
	if err != nil {
		return ""
	}
	return client.Bootstrap
}

// ReadClientProperties reads the security settings in a client's properties file.
func ReadClientProperties(path string) (*clientfile.Settings, error) {
	text, err := userfile.Settings.ReadRegular(vfs.OS, path)
	if err != nil {
		return nil, fmt.Errorf("cannot read the client properties file: %w", err)
	}
	client, err := clientfile.Read(path, text)
	if err != nil {
		return nil, usage.Error(err)
	}
	return client, nil
}
