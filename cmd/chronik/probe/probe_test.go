package probe

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/host"
)

func TestProbeOfNodeThatIsNotReady(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "recovering", http.StatusServiceUnavailable)
	}))
	defer node.Close()
	cfg := config.New()
	if err := cfg.Set("chronik.admin.listener", node.Listener.Addr().String(), config.Flag, ""); err != nil {
		t.Fatal(err)
	}
	err := probe(t.Context(), &output.App{Host: host.OS(), Out: io.Discard}, cfg, "/readyz")
	if exitcode.Of(err) != exit.Failed || !strings.Contains(err.Error(), "recovering") {
		t.Errorf("probe returned %v with the exit code %d, want %d and the node's response \"recovering\"",
			err, exitcode.Of(err), exit.Failed)
	}
}
