package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/testenv"
)

// A node in maintenance is live but not ready, leaves its directory to the offline tools, and starts when its file no
// longer names it.
func TestMaintenance(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, files := t.TempDir(), t.TempDir()
	serveWithFlags(t, dir, nil).stop(t)
	properties := filepath.Join(files, "properties")
	configure := func(nodes string) {
		must(errors.Join(os.WriteFile(properties+".new", []byte("chronik.maintenance.nodes="+nodes), 0o600),
			os.Rename(properties+".new", properties)))
	}
	configure("3,1")
	process := launch(t, append(serveArgs(dir), "--config", properties))
	awaitLog := func(pattern string) (match []string) {
		testenv.Eventually(t, pattern, func() bool {
			match = regexp.MustCompile(pattern).FindStringSubmatch(process.StartupLog())
			return match != nil
		})
		return match
	}
	admin := awaitLog(`in maintenance.* admin=(\S+)`)[1]
	mustRunChronik(t, "probe --check live --admin-listen "+admin)
	out, err := exec.Command("chronik", "probe", "--admin-listen", admin).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "chronik.maintenance.nodes") {
		t.Errorf("the readiness probe: %v: %s", err, out)
	}
	lock, err := vfs.OS.Lock(dir)
	must(err)
	must(lock.Close())
	configure("one")
	awaitLog("stays in maintenance")
	configure("3")
	awaitLog("\nready: ")
}
