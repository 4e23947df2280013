package context

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/config/clientfile"
	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)

// fieldsByFlag returns the fields by the names of their flags.
func fieldsByFlag(s *contexts.Settings) map[string]*string {
	return map[string]*string{
		"bootstrap": &s.Bootstrap, "command-config": &s.CommandConfig, "admin": &s.Admin, "admin-ca": &s.AdminCA,
		"admin-token-file": &s.AdminTokenFile, "schema-registry": &s.SchemaRegistry,
	}
}

func newSetCommand(a *output.App) *cobra.Command {
	var given contexts.Settings
	var use, dryRun, readWrite bool
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Create a context, or change its settings",
		Long: `Create a context, or change the given settings of an existing one. An empty value removes a setting.

The context stores the paths of the files, not their contents. The command warns if other users can
read a file that holds a secret.

With --read-only, a command that would change the cluster fails with exit code 7, however it names the
cluster, unless it uses another context for that cluster. Plans and dry runs still work. This guards
against mistakes; only ACLs restrict what a user can do.`,
		Example: `  chronik context set local --bootstrap 127.0.0.1:9092 --use
  chronik context set prod --bootstrap db1:9093,db2:9093 --command-config prod.properties
  chronik context set prod --admin https://db1:9644 --admin-token-file token
  chronik context set prod --read-only`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: remote.FirstArgOnly(contexts.CompleteNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("read-write") {
				given.ReadOnly = !readWrite
			}
			return setContext(a, cmd, args[0], given, use, dryRun)
		},
	}
	f := cmd.Flags()
	f.StringVarP(&given.Bootstrap, "bootstrap", "b", "", "`HOST:PORT` of a broker, or a comma-separated list")
	f.StringVar(&given.CommandConfig, "command-config", "", "client properties `FILE` with TLS and SASL settings")
	f.StringVar(&given.Admin, "admin", "", "admin endpoint for 'chronik top', as `HOST:PORT` or https://HOST:PORT, "+
		"or a comma-separated list")
	f.StringVar(&given.AdminCA, "admin-ca", "", "`FILE` with the CA certificate of the admin endpoint")
	f.StringVar(&given.AdminTokenFile, "admin-token-file", "", "`FILE` with the token for the admin endpoint")
	f.StringVar(&given.SchemaRegistry, "schema-registry", "", "`URL` of the schema registry, for decoding records")
	f.BoolVar(&given.ReadOnly, "read-only", false, "reject the commands that would change the cluster")
	f.BoolVar(&readWrite, "read-write", false, "allow those commands again")
	cmd.MarkFlagsMutuallyExclusive("read-only", "read-write")
	f.BoolVar(&use, "use", false, "also make it the current context")
	usage.DryRunFlag(cmd, &dryRun)
	return usage.WithEffect(cmd, "Changes your contexts file. For a read-only context, it asks the cluster for its ID.")
}

func setContext(a *output.App, cmd *cobra.Command, name string, given contexts.Settings, use, dryRun bool) error {
	if !validName.MatchString(name) {
		return usage.Errorf("%q is not a valid context name; begin with a letter or a digit, and use only letters, "+
			"digits, dots, underscores and dashes", name)
	}
	if err := validateSettings(&given); err != nil {
		return err
	}
	f, err := contexts.LoadFile()
	if err != nil {
		return err
	}
	s, exists := f.Contexts[name]
	before := s
	for flag, field := range fieldsByFlag(&s) {
		if cmd.Flags().Changed(flag) {
			*field = *fieldsByFlag(&given)[flag]
		}
	}
	if usage.FirstGiven(cmd, "read-only", "read-write") != "" {
		s.ReadOnly = given.ReadOnly
	}
	address := cmp.Or(s.BootstrapAddress(), s.Admin)
	if address == "" {
		return usage.Errorf("context %s needs an address; pass --bootstrap HOST:PORT", name)
	}
	if !s.ReadOnly || s.BootstrapAddress() != before.BootstrapAddress() || s.Admin != before.Admin {
		s.ClusterID = ""
	}
	f.Contexts[name] = s
	if s.ReadOnly && !dryRun {
		resolved, _ := f.Lookup(name) // it has just been added
		s.ClusterID = cmp.Or(remote.FindClusterID(cmd.Context(), name, resolved), s.ClusterID)
		f.Contexts[name] = s
	}
	if use {
		f.Current = name
	}
	if err := f.Save(dryRun); err != nil {
		return err
	}
	result := "created"
	if exists {
		result = "updated"
	}
	if dryRun {
		result = "would be " + result
	}
	if s.ReadOnly {
		address += ", read-only"
	}
	fmt.Fprintf(a.Out, "context %s %s (%s)\n", name, result, address)
	output.PrintEach(a.Err, "warning: %s", fileWarnings(s))
	if dryRun {
		return nil
	}
	if use {
		warnIfOverridden(a, name)
	} else if f.Current != name {
		a.Hint("To use it, pass --context %s, or run: %s", name, advice.Command("context use", name))
	}
	return nil
}

// validateSettings checks the addresses and the files, and makes the paths absolute.
func validateSettings(s *contexts.Settings) (err error) {
	if err := cmp.Or(checkAddresses("--bootstrap", s.Bootstrap), checkAddresses("--admin", s.Admin)); err != nil {
		return err
	}
	if strings.Contains(s.SchemaRegistry, "@") {
		return usage.Errorf("--schema-registry must not contain a user or a password; set basic.auth.user.info in " +
			"the file of --command-config")
	}
	if _, err := clientfile.ParseRegistryURLs(s.SchemaRegistry); err != nil {
		return usage.Errorf("--schema-registry %w", err)
	}
	for _, path := range s.Paths() {
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
		if info, err := os.Stat(*path); err != nil {
			return fmt.Errorf("cannot use the file in a context: %w", err)
		} else if !info.Mode().IsRegular() {
			return usage.Errorf("cannot use %s in a context: it is not a regular file", *path)
		}
	}
	if s.CommandConfig != "" {
		_, err = contexts.ReadClientProperties(s.CommandConfig)
	}
	return err
}

// checkAddresses checks the comma-separated value of an address flag.
func checkAddresses(flag, list string) error {
	if list == "" {
		return nil
	}
	if strings.Contains(list, "@") {
		// The value is not repeated, because it may contain a password.
		return usage.Errorf("%s must not contain a user or a password; use --command-config or --admin-token-file", flag)
	}
	for address := range strings.SplitSeq(list, ",") {
		hostPort := strings.TrimSpace(address)
		if flag == "--admin" {
			hostPort = strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(hostPort, "https://"), "http://"), "/")
		} else {
			_, hostPort = clientfile.CutProtocol(hostPort)
		}
		_, port, err := net.SplitHostPort(hostPort)
		if err == nil {
			_, err = strconv.ParseUint(port, 10, 16)
		}
		if err != nil {
			return usage.Errorf("%s: %q is not an address; use HOST:PORT", flag, address)
		}
	}
	return nil
}

// fileWarnings reports the files with secrets that all users can read, and the paths in the properties file that depend
// on the working directory.
func fileWarnings(s contexts.Settings) (warnings []string) {
	secretFiles := []string{s.AdminTokenFile}
	if client, err := contexts.ReadClientProperties(s.CommandConfig); err == nil {
		stores := cmp.Or(client.TLS, &config.TLS{})
		if cmp.Or(client.Password, client.Token.Secret, stores.KeyPassword, stores.Key.Password, stores.Key.Key,
			client.Registry.Password, client.Registry.BearerToken, client.Registry.Token.Secret) != "" {
			secretFiles = append(secretFiles, s.CommandConfig)
		}
		secretFiles = append(secretFiles, stores.Key.Location, stores.Key.KeyFile)
		for _, location := range []string{
			stores.Key.Location, stores.Key.KeyFile, stores.Key.CertificateFile, stores.Trust.Location,
		} {
			if location != "" && !filepath.IsAbs(location) {
				warnings = append(warnings, fmt.Sprintf("%s has the relative path %s; make it absolute, so that the "+
					"context works in every directory", s.CommandConfig, location))
			}
		}
	}
	for _, path := range secretFiles {
		if vfs.IsWorldReadable(path) {
			warnings = append(warnings, fmt.Sprintf("%s holds a secret and is world-readable; run: %s", path,
				advice.Program("chmod 600", path)))
		}
	}
	return warnings
}
