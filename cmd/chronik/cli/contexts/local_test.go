package contexts

import (
	"os"
	"path/filepath"
	"testing"

	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/host"
)

// setLocalNode makes a stopped node with the given settings that of this host. It returns the node's token file.
func setLocalNode(t *testing.T, settings string) string {
	dir := t.TempDir()
	file, token := filepath.Join(dir, "server.properties"), filepath.Join(dir, "token")
	settings += "\nlog.dirs=" + filepath.ToSlash(dir) + "\nchronik.admin.token.file=" + filepath.ToSlash(token) +
		"\nlisteners=PLAINTEXT://db1:9092\nchronik.admin.listener=db1:9093\n"
	for name, text := range map[string]string{file: settings, token: "secret"} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv(usage.EnvConfig, file)
	return filepath.ToSlash(token)
}

func TestLocalNodeHasLowestPrecedence(t *testing.T) {
	token := setLocalNode(t, "chronik.admin.security.protocol=SSL\nssl.keystore.location=listener.pem")
	const local = "https://db1:9093"
	for _, c := range []struct {
		given        Target
		admin, token string
	}{
		{Target{}, local, token},
		{Target{Settings: Settings{Bootstrap: "db1:9092"}}, local, token},
		{Target{Settings: Settings{AdminTokenFile: "other"}}, local, "other"},
		{Target{Settings: Settings{Bootstrap: "db9:9092"}}, "", ""},
		{Target{Settings: Settings{Admin: "db9:9093"}}, "db9:9093", ""},
		{Target{Settings: Settings{Bootstrap: "db1:9092"}, Context: "prod"}, "", ""},
	} {
		if got := c.given.WithLocal(host.OS()); got.Admin != c.admin || got.AdminTokenFile != c.token {
			t.Errorf("WithLocal of %+v gives the admin address %q and the token file %q, want %q and %q",
				c.given, got.Admin, got.AdminTokenFile, c.admin, c.token)
		}
	}
}

// Without TLS, nothing shows who listens at the port of a stopped node.
func TestStoppedNodeKeepsItsTokenWithoutTLS(t *testing.T) {
	setLocalNode(t, "")
	if got := (Target{}).WithLocal(host.OS()); got.Local == nil || got.AdminTokenFile != "" {
		t.Errorf("WithLocal = %+v, want the local node but no token file", got)
	}
}

func TestNodeInMaintenanceIsFoundByItsAddress(t *testing.T) {
	setLocalNode(t, "chronik.maintenance.nodes=1")
	for bootstrap, want := range map[string]bool{"": true, "db1:9092": true, "db9:9092": false} {
		if got := (Target{Settings: Settings{Bootstrap: bootstrap}}).MayBeInMaintenance(host.OS()); got != want {
			t.Errorf("MayBeInMaintenance with the bootstrap address %q = %t, want %t", bootstrap, got, want)
		}
	}
}
