package scenarios

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// waitLimit is the virtual time after which a wait fails.
const waitLimit = 2 * time.Minute

// skipLongTest skips a test in short mode. It marks the further variants of a scenario that has a short test.
func skipLongTest(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes seconds of processor time")
	}
}

// startNode starts a cluster of one node, and waits until it is ready.
func startNode(w *world.World, settings ...string) *world.Cluster {
	c := w.NewCluster(1, slices.Concat(clitest.Settings, settings)...)
	c.Start()
	w.Must(awaitReady(c.Machines))
	return c
}

func awaitReady(machines []*world.Machine) error {
	return world.Retry(waitLimit, func() error {
		for _, m := range machines {
			if !m.IsReady() {
				return fmt.Errorf("node%d is not ready:\n%s", m.Number, m.Log())
			}
		}
		return nil
	})
}

// getAdmin returns the body of a successful response of a node's admin endpoint.
func getAdmin(w *world.World, m *world.Machine, path string) string {
	w.Helper()
	client := http.Client{Transport: &http.Transport{DialContext: w.Host().Dial, DisableKeepAlives: true}}
	response, err := client.Get("http://" + m.Address(world.AdminPort) + path)
	w.Must(err)
	body, err := io.ReadAll(response.Body)
	w.Must(errors.Join(err, response.Body.Close()))
	if response.StatusCode != http.StatusOK {
		w.Fatalf("%s responded with %s: %s", path, response.Status, body)
	}
	return string(body)
}

// checkContains returns an error unless an output has all of the texts.
func checkContains(output string, texts ...string) error {
	for _, text := range texts {
		if !strings.Contains(output, text) {
			return fmt.Errorf("%q is not in:\n%s", text, output)
		}
	}
	return nil
}
