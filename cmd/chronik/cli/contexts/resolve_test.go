package contexts

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/cmd/chronik/cli/usage"
)

// isolate gives the test its own working directory and contexts file, and clears the connection variables.
func isolate(t *testing.T, files map[string]string) {
	t.Chdir(t.TempDir())
	for _, name := range usage.NonSettingEnvVars() {
		t.Setenv(name, "")
	}
	t.Setenv(usage.EnvContextsFile, "contexts.yaml")
	for name, text := range files {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestPrecedence(t *testing.T) {
	isolate(t, map[string]string{
		"contexts.yaml": `current: prod
contexts:
  prod: {bootstrap: "prod:1", command-config: prod.properties, admin: "prod:2"}
  test: {command-config: test.properties}
  empty: {}`,
		"test.properties":  "bootstrap.servers=test:1",
		"other.properties": "bootstrap.servers=other:1",
		"user.properties":  "",
	})
	for _, c := range []struct {
		env, context string
		flags        Settings
		want         string // context, bootstrap, properties file and admin endpoint, or a part of the error
	}{
		{"", "", Settings{}, "prod|prod:1|prod.properties|prod:2"},
		{"", "test", Settings{}, "test|test:1|test.properties|"},
		{"CONTEXT=test", "", Settings{}, "test|test:1|test.properties|"},
		{"CONTEXT=test", "prod", Settings{}, "prod|prod:1|prod.properties|prod:2"},
		// An address turns the context off, with its credentials.
		{"", "", Settings{Bootstrap: "flag:1"}, "|flag:1||"},
		{"", "", Settings{Admin: "flag:2"}, "|||flag:2"},
		{"", "", Settings{CommandConfig: "other.properties"}, "||other.properties|"},
		{"BOOTSTRAP=env:1", "", Settings{}, "|env:1||"},
		{"ADMIN_LISTEN=env:2", "", Settings{}, "|||env:2"},
		{"COMMAND_CONFIG=other.properties", "", Settings{}, "||other.properties|"},
		{"CONTEXT=test", "", Settings{Bootstrap: "flag:1"}, "|flag:1||"},
		{"BOOTSTRAP=env:1", "", Settings{CommandConfig: "other.properties"}, "||other.properties|"},
		{"ADMIN_LISTEN=env:2", "", Settings{Bootstrap: "flag:1"}, "|flag:1||"},
		// Credentials alone keep the cluster.
		{"", "", Settings{CommandConfig: "user.properties"}, "prod|prod:1|user.properties|prod:2"},
		{"COMMAND_CONFIG=user.properties", "", Settings{}, "prod|prod:1|user.properties|prod:2"},
		// --context ignores the environment, but not other flags.
		{"BOOTSTRAP=env:1 COMMAND_CONFIG=user.properties", "test", Settings{}, "test|test:1|test.properties|"},
		{"", "prod", Settings{Bootstrap: "flag:1"}, "prod|flag:1|prod.properties|"},
		{"", "test", Settings{CommandConfig: "other.properties"}, "test|test:1|other.properties|"},
		{"CONTEXT=test BOOTSTRAP=env:1", "", Settings{}, "error: both CHRONIKD_CONTEXT and CHRONIKD_BOOTSTRAP"},
		{"", "prd", Settings{}, "error: no context prd in contexts.yaml; did you mean prod?"},
		{"", "empty", Settings{}, "error: context empty has no bootstrap address"},
	} {
		t.Run("", func(t *testing.T) {
			for _, pair := range strings.Fields(c.env) {
				name, value, _ := strings.Cut(pair, "=")
				t.Setenv("CHRONIKD_"+name, value)
			}
			target, err := ResolveWithAdmin(c.context, c.flags)
			got := strings.Join([]string{target.Context, target.Bootstrap, target.CommandConfig, target.Admin}, "|")
			if err != nil {
				got = "error: " + err.Error()
			}
			if got != c.want && (err == nil || !strings.HasPrefix(got, c.want)) {
				t.Errorf("%q, --context %q, %+v: %s, want %s", c.env, c.context, c.flags, got, c.want)
			}
		})
	}
}

func TestInvalidFile(t *testing.T) {
	isolate(t, map[string]string{"contexts.yaml": "contexts:\n  prod: hunter2\n"})
	_, err := Resolve("", Settings{})
	if err == nil || !strings.Contains(err.Error(), "line 2") || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("the error must name the line and not quote it: %v", err)
	}
	if _, err := Resolve("", Settings{Bootstrap: "flag:1"}); err != nil {
		t.Errorf("a command with an address depends on the file: %v", err)
	}
}

func TestDefaultPath(t *testing.T) {
	isolate(t, nil)
	home := t.TempDir()
	for _, name := range []string{"HOME", "XDG_CONFIG_HOME", "AppData"} {
		t.Setenv(name, home)
	}
	t.Setenv(usage.EnvContextsFile, "")
	f, err := LoadFile()
	if err != nil || !strings.HasPrefix(f.Path, home) || filepath.Base(filepath.Dir(f.Path)) != "chronik" {
		t.Fatalf("LoadFile() = %+v, %v; want a file in a directory chronik below %s", f, err, home)
	}
	f.Current, f.Contexts["a"] = "a", Settings{Bootstrap: "a:1"}
	if err := f.Save(false); err != nil {
		t.Fatal(err)
	}
	if target, err := Resolve("", Settings{}); err != nil || target.Label() != "context a (a:1)" {
		t.Errorf("after saving the context, Resolve returned %+v, %v; want context a (a:1)", target, err)
	}
}
