package main

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/cmd/chronik/cli"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/host"
)

// withoutConsent has the commands that change something and take no consent, each with the reason why it needs none.
var withoutConsent = map[string]string{
	"archive keygen":            "it writes a new file",
	"cluster add-node":          "it writes new files",
	"cluster drain":             "a replica is removed only after the others have its records",
	"cluster init-config":       "it writes new files",
	"cluster transfer-leader":   "it moves a role",
	"consume":                   "it commits what it has printed",
	"context delete":            "it changes only the user's list of clusters",
	"context set":               "it changes only the user's list of clusters",
	"context use":               "it changes only the user's list of clusters",
	"packaging":                 "it writes new files",
	"partition reassign apply":  "a replica is removed only after the others have its records",
	"partition reassign cancel": "the original replicas stay",
	"quota remove":              "a quota holds no data",
	"quota set":                 "a quota holds no data",
	"recover collect":           "it writes a new file",
	"recover plan":              "it writes a new file",
	"repair undo":               "it is refused once the node has run, and restores the earlier files",
	"topic add-partitions":      "it adds partitions",
	"topic create":              "it adds a topic",
	"user set":                  "the operator supplies the password that replaces the old one",
}

// consentFlags are the ways in which an operator consents without a terminal.
var consentFlags = []string{"yes", "apply", "accept-loss", "allow-changes"}

// TestEveryChangeTakesAConsent keeps a new command from destroying data without a consent. A command that is not
// read-only has one of consentFlags, or a reason in withoutConsent. The scripts test that the flags are required.
func TestEveryChangeTakesAConsent(t *testing.T) {
	exempt := map[string]bool{}
	var walk func(*cobra.Command)
	walk = func(cmd *cobra.Command) {
		for _, child := range cmd.Commands() {
			walk(child)
		}
		name := usage.VerbOf(cmd)
		if len(commandArgs[name]) == 0 && cmd.HasSubCommands() {
			return // it only prints its help
		}
		takesConsent := slices.ContainsFunc(consentFlags, func(f string) bool { return cmd.Flags().Lookup(f) != nil })
		if !cmd.Runnable() || takesConsent || usage.HasEffect(cmd, usage.ReadOnly) {
			return
		}
		exempt[name] = true
		if withoutConsent[name] == "" {
			t.Errorf("%s is not read-only and takes no consent; give it --yes or --apply, or say in withoutConsent "+
				"why it destroys nothing", cmd.CommandPath())
		}
	}
	walk(cli.NewRoot(&output.App{Host: host.OS(), In: strings.NewReader(""), Out: io.Discard, Err: io.Discard}))
	for name := range withoutConsent {
		if !exempt[name] {
			t.Errorf("withoutConsent lists %s, which is read-only, takes a consent or does not exist", name)
		}
	}
}
