package remote

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
)

// TestFileWithoutAnAddress checks that a file which was meant to name a cluster never leads silently to another one.
func TestFileWithoutAnAddress(t *testing.T) {
	const misnamed = "zookeeper.connect=a:2181"
	for _, c := range []struct{ text, flag, variable, want string }{
		{"", "", "", "has no settings, so the command uses 127.0.0.1:9092"},
		{"# a comment\n", "", "b:1", "has no settings, so the command uses b:1"},
		{"", "b:1", "", ""},
		{"client.id=a", "", "", ""},
		{misnamed, "", "", "begin the line with bootstrap.servers="},
		{misnamed, "", "b:1", "begin the line with bootstrap.servers="},
		{misnamed, "b:1", "", ""},
	} {
		dir := t.TempDir()
		for _, name := range []string{"HOME", "XDG_CONFIG_HOME"} {
			t.Setenv(name, dir)
		}
		t.Setenv(usage.EnvBootstrap, c.variable)
		file := filepath.Join(dir, "client.properties")
		if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		o := &ClientOptions{flags: contexts.Settings{Bootstrap: c.flag, CommandConfig: file}}
		var stderr strings.Builder
		_, err := o.loadDialer((&output.App{Err: &stderr}).Context(t.Context()))
		got := stderr.String()
		if err != nil {
			got = "error: " + err.Error()
		}
		if !strings.Contains(got, c.want) || (c.want == "") != (got == "") {
			t.Errorf("case %+v: loadDialer reports %q, want %q in it (nothing if empty)", c, got, c.want)
		}
	}
}
