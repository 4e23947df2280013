package world

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"chronik.dev/chronik/internal/vfs"
)

func expectFile(t *testing.T, name, want string) {
	t.Helper()
	if got, err := os.ReadFile(name); err != nil || !strings.HasSuffix(string(got), want) {
		t.Errorf("%s has %q (%v), want %q at its end", name, got, err, want)
	}
}

func expectEvidence(t *testing.T, message string, fail func(*World)) {
	t.Parallel()
	if IsChild() {
		Run(t, 1, func(w *World) {
			disk := w.AddMachine().Disk()
			w.Must(vfs.WriteFile(disk, "/node1/first", []byte("before")))
			w.NoteDisks()
			w.Must(disk.SetBytes("/node1/first", []byte("after\x00\x00")))
			w.NoteStep("a step")
			w.Tracef("a line")
			fail(w)
		})
	}
	dir := t.TempDir()
	if output, err := TryChild(t, dir); err == nil || !strings.Contains(output, message) {
		t.Fatalf("the run ends with %v, want a failure with %q:\n%s", err, message, output)
	}
	for name, want := range map[string]string{
		scriptFile: "a step\n", logFile: "a line\n", "node1/first": "after\x00\x00", "earlier/node1/first": "before",
	} {
		expectFile(t, filepath.Join(dir, name), want)
	}
}

func TestFailedRunKeepsEvidence(t *testing.T) {
	expectEvidence(t, "on purpose", func(w *World) { w.Fatal("on purpose") })
}

func TestStalledRunKeepsEvidence(t *testing.T) {
	if testing.Short() {
		t.Skip("a stall is noticed in real time")
	}
	expectEvidence(t, "virtual time stands still", func(*World) {
		var mu sync.Mutex
		mu.Lock()
		time.AfterFunc(time.Second, mu.Unlock)
		mu.Lock()
	})
}

func TestLogKeepsItsEnd(t *testing.T) {
	f := &boundedFile{name: filepath.Join(t.TempDir(), logFile), limit: 2}
	for i := range 5 {
		fmt.Fprint(f, i)
	}
	expectFile(t, f.name+".old", "23")
	expectFile(t, f.name, "4")
}

func TestOldestFailedRunsAreRemoved(t *testing.T) {
	root := t.TempDir()
	add := func(run, file string, age time.Duration) {
		name, at := filepath.Join(root, run, file), time.Now().Add(-age)
		dir := filepath.Dir(name)
		for _, err := range []error{
			os.Mkdir(dir, 0o755), os.WriteFile(name, nil, 0o644), os.Chtimes(name, at, at), os.Chtimes(dir, at, at),
		} {
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	for i := range maxFailedRuns - 1 {
		add(fmt.Sprint(i), outputFile, time.Minute)
	}
	add("older", outputFile, time.Hour)
	add("oldest", outputFile, 2*time.Hour)
	add("running", logFile, 3*time.Hour)
	add("killed", logFile, 2*maxRunTime)
	pruneRuns(root)
	isKept := map[string]bool{"0": true, "older": true, "oldest": false, "running": true, "killed": false}
	for run, want := range isKept {
		if _, err := os.Stat(filepath.Join(root, run)); (err == nil) != want {
			t.Errorf("run %s is kept: %v, want %v", run, err == nil, want)
		}
	}
}
