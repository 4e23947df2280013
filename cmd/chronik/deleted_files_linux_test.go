package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/exit"
	harness "chronik.dev/chronik/test/support/harness/node"
	"chronik.dev/chronik/test/support/testenv"
)

// serveOrders starts a node whose topic orders has two records and a setting. Both are in the checkpoint and in the
// files, and the node has not written to the topic since its startup.
func serveOrders(t *testing.T, dir string) *node {
	n := serveOn(t, dir)
	mustRunChronik(t, "topic create orders --set retention.ms=31536000000 --bootstrap "+n.kafka)
	mustRunChronik(t, "produce orders one two --bootstrap "+n.kafka)
	n.stop(t)
	return serveOn(t, dir)
}

// checkOrders starts the node of serveOrders, and checks that it has lost nothing.
func checkOrders(t *testing.T, dir string) {
	t.Helper()
	n := serveOn(t, dir)
	got := mustRunChronik(t, "consume orders --until-end --bootstrap "+n.kafka)
	if !strings.Contains(got, "one\ntwo\n") {
		t.Errorf("orders has %q, want one and two", got)
	}
	got = mustRunChronik(t, "topic describe orders --bootstrap "+n.kafka)
	if !strings.Contains(got, "31536000000") {
		t.Errorf("orders has lost its setting:\n%s", got)
	}
	n.stop(t)
	mustRunChronik(t, "wal verify "+dir)
}

// removeUnderNode deletes a file or a tree, as `rm -rf` does. A directory stays if the running node creates a file in
// it meanwhile, such as a spare segment.
func removeUnderNode(t *testing.T, name string) {
	t.Helper()
	if err := os.RemoveAll(name); err != nil && !errors.Is(err, unix.ENOTEMPTY) {
		t.Fatal(err)
	}
}

func removeMatches(t *testing.T, dir string, patterns ...string) {
	for _, pattern := range patterns {
		names, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil || len(names) == 0 {
			t.Fatalf("%s matches no file: %v", pattern, err)
		}
		for _, name := range names {
			removeUnderNode(t, name)
		}
	}
}

func awaitWriteBack(t *testing.T, dir string) {
	testenv.Eventually(t, "an incident of the class files-deleted", func() bool {
		incidents, _ := os.ReadFile(filepath.Join(dir, "incidents.jsonl"))
		return strings.Contains(string(incidents), `"files-deleted"`)
	})
}

func TestDeletedFilesAreWrittenBack(t *testing.T) {
	const segment = "topics/orders-0/00000000000000000000.log"
	for name, change := range map[string]func(t *testing.T, dir string){
		"everything":   func(t *testing.T, dir string) { removeMatches(t, dir, "identity.*", "raft", "wal", "topics") },
		"directory":    func(t *testing.T, dir string) { removeUnderNode(t, dir) },
		"the Raft log": func(t *testing.T, dir string) { removeMatches(t, dir, "raft/*.wal") },
		"idle segment": func(t *testing.T, dir string) { removeMatches(t, dir, segment) },
		"replaced segment": func(t *testing.T, dir string) {
			must(t, os.WriteFile(dir+"/other", []byte("other"), 0o644))
			must(t, os.Rename(dir+"/other", filepath.Join(dir, segment)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "the Raft log" {
				skipLongTest(t)
			}
			t.Parallel()
			dir := t.TempDir() + "/data"
			n := serveOrders(t, dir)
			change(t, dir)
			awaitWriteBack(t, dir)
			n.kill()
			checkOrders(t, dir)
		})
	}
}

// The node is stopped before it has noticed the deletion.
func TestDeletedFilesAreWrittenBackAtShutdown(t *testing.T) {
	skipLongTest(t)
	dir := t.TempDir() + "/data"
	n := serveOrders(t, dir)
	removeMatches(t, dir, "identity.*", "raft/*", "topics/orders-0/*.log")
	n.stop(t)
	checkOrders(t, dir)

	n = serveOn(t, dir)
	process := n.process.(*harness.Process)
	must(t, process.Signal(unix.SIGSTOP))
	testenv.Eventually(t, "the removal of the directory", func() bool { return os.RemoveAll(dir) == nil })
	time.Sleep(beforeSignal)
	must(t, errors.Join(process.Signal(unix.SIGTERM), process.Signal(unix.SIGCONT)))
	awaitExit(t, process) // the last checkpoint fails without wal/
	checkOrders(t, dir)
}

// beforeSignal separates a removal from a later stop signal, so that the node can tell their order.
const beforeSignal = 300 * time.Millisecond

func awaitExit(t *testing.T, process *harness.Process) {
	t.Helper()
	if hasEnded, _ := process.WaitExit(nodeTimeout); !hasEnded {
		t.Fatal("the node has not exited")
	}
}

// A script stops its node, and removes the parent of the data directory without waiting.
func TestRemovalAfterSignalIsObeyed(t *testing.T) {
	t.Parallel()
	job := t.TempDir() + "/job"
	process := serveOrders(t, job+"/data").process.(*harness.Process)
	must(t, process.Signal(unix.SIGTERM))
	testenv.Eventually(t, "the removal of the directory", func() bool { return os.RemoveAll(job) == nil })
	awaitExit(t, process)
	if _, err := os.Stat(job); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory is back after its removal: %v", err)
	}
}

// The node cannot create its directory again, and has the last copy of its files.
func TestSecondSignalEndsWriteBack(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	job := t.TempDir() + "/job"
	n := serveOrders(t, job+"/data")
	process := n.process.(*harness.Process)
	testenv.Eventually(t, "the removal of the directory", func() bool { return os.RemoveAll(job) == nil })
	testenv.Eventually(t, "the problem files_deleted", func() bool {
		_, metrics := getAdmin(t, n, "/metrics")
		return strings.Contains(metrics, `chronik_conditions{kind="files_deleted"} 1`)
	})
	time.Sleep(beforeSignal)
	must(t, process.Signal(unix.SIGTERM))
	if hasEnded, why := process.WaitExit(2 * time.Second); hasEnded {
		t.Fatalf("the first signal has ended the node, which had the last copy: %s", why)
	}
	must(t, process.Signal(unix.SIGINT))
	awaitExit(t, process)
}

// Checkpoints are so frequent that one usually finds the segment deleted before the watch of the directory does.
func TestCheckpointLeavesDeletedFileToWriteBack(t *testing.T) {
	skipLongTest(t)
	dir := t.TempDir() + "/data"
	serveOrders(t, dir).stop(t)
	n := serveOn(t, dir, "chronik.checkpoint.interval.ms=100")
	mustRunChronik(t, "produce orders three --bootstrap "+n.kafka)
	removeMatches(t, dir, "topics/orders-0/*.log")
	// The node may restart before, during or after this command.
	runChronik(t, "produce", "orders", "four", "--timeout", "2s", "--bootstrap", n.kafka)
	awaitWriteBack(t, dir)
	n.kill()
	checkOrders(t, dir)
}

func TestDeletedFilesWaitForSpace(t *testing.T) {
	skipLongTest(t)
	disk := t.TempDir()
	if err := exec.Command("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", disk).Run(); err != nil {
		t.Skip("needs the right to mount:", err)
	}
	t.Cleanup(func() { must(t, exec.Command("umount", "--lazy", disk).Run()) })
	dir := disk + "/data"
	n := serveOrders(t, dir)
	if err := os.WriteFile(disk+"/filler", make([]byte, 64<<20), 0o644); err == nil {
		t.Fatal("the disk is not full")
	}
	removeMatches(t, dir, "raft/*.wal")
	testenv.Eventually(t, "the problem files_deleted", func() bool {
		status := runChronik(t, "cluster", "status", "-o", "json", "--bootstrap", n.kafka)
		return strings.Contains(status.Stdout, `"files_deleted"`)
	})
	must(t, os.Remove(disk+"/filler"))
	awaitWriteBack(t, dir)
	n.kill()
	checkOrders(t, dir)
}

// probeLiveness fails the test unless /healthz succeeds.
func probeLiveness(t *testing.T, n *node) {
	t.Helper()
	if code, body := getAdmin(t, n, "/healthz"); code != http.StatusOK {
		t.Fatalf("/healthz returns %d, want 200: %s", code, body)
	}
}

func getAdmin(t *testing.T, n *node, route string) (code int, body string) {
	t.Helper()
	var response *http.Response
	// A restart within the process may close a connection that has not sent its request yet.
	testenv.Eventually(t, "a response to "+route, func() bool {
		var err error
		response, err = http.Get("http://" + n.admin + route)
		return err == nil
	})
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	must(t, err)
	return response.StatusCode, string(text)
}

func TestNodeIsLiveDuringWriteBack(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	dir := t.TempDir() + "/data"
	n := serveOrders(t, dir)
	removeMatches(t, dir, "topics/orders-0/*.log")
	testenv.Eventually(t, "an incident of the class files-deleted", func() bool {
		probeLiveness(t, n)
		incidents, _ := os.ReadFile(filepath.Join(dir, "incidents.jsonl"))
		return strings.Contains(string(incidents), `"files-deleted"`)
	})
}

// An operator removes the data directory and creates an empty one, which the node cannot use.
func TestNodeKeepsLastCopyAfterFailure(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	dir := t.TempDir() + "/data"
	n := serveOrders(t, dir)
	process := n.process.(*harness.Process)
	must(t, errors.Join(os.Mkdir(dir+".new", 0o755), process.Signal(unix.SIGSTOP)))
	testenv.Eventually(t, "the removal of the directory", func() bool { return os.RemoveAll(dir) == nil })
	time.Sleep(beforeSignal)
	must(t, errors.Join(os.Rename(dir+".new", dir), process.Signal(unix.SIGCONT), process.Signal(unix.SIGTERM)))
	testenv.Eventually(t, "the problem files_deleted", func() bool {
		_, metrics := getAdmin(t, n, "/metrics")
		return strings.Contains(metrics, `chronik_conditions{kind="files_deleted"} 1`)
	})
	probeLiveness(t, n)
	if code, body := getAdmin(t, n, "/readyz?strict"); code == http.StatusOK || !strings.Contains(body, "do not stop") {
		t.Errorf("/readyz returns %d, want 503 and the advice not to stop the node: %s", code, body)
	}
	must(t, os.Remove(dir))
	awaitExit(t, process)
	checkOrders(t, dir)
}

// The node was killed after it had copied a replaced segment, and before it gave the copy its name.
func TestToolsKnowInterruptedWriteBack(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	const segment = "topics/orders-0/00000000000000000000.log"
	dir := t.TempDir() + "/data"
	serveOrders(t, dir).kill()
	marker := filepath.Join(dir, datadir.WriteBackFile)
	must(t, os.WriteFile(marker, nil, 0o644))
	got := runChronik(t, "wal", "verify", dir).Stdout
	if strings.Contains(got, "Nothing is lost") || !strings.Contains(got, "records may be missing") {
		t.Errorf("wal verify does not warn of a loss:\n%s", got)
	}

	name := filepath.Join(dir, segment)
	info, err := os.Stat(name)
	must(t, err)
	must(t, errors.Join(os.Rename(name, name+".written-back"), os.WriteFile(name, []byte("other"), 0o644),
		os.WriteFile(marker, fmt.Appendf(nil, `{"name":%q,"size":%d}`, segment, info.Size()), 0o644)))
	for _, command := range [][]string{{"doctor", dir}, {"recover", dir}, {"repair", "plan", dir}} {
		result := runChronik(t, command...)
		if got := result.Stdout + result.Stderr; !strings.Contains(strings.Join(strings.Fields(got), " "),
			"its copy is complete, so start the node") {
			t.Errorf("%s does not advise a start:\n%s", command[0], got)
		}
	}
	checkOrders(t, dir)
	status := runChronik(t, "cluster", "status", "--bootstrap", serveOn(t, dir).kafka).Stdout
	if first, _, _ := strings.Cut(status, "\n"); strings.Contains(first, "healthy") {
		t.Errorf("the status hides the possible loss:\n%s", status)
	}
}

// TestNodeStaysInItsDirectory gives the path of a running node to another directory, as a late mount does.
func TestNodeStaysInItsDirectory(t *testing.T) {
	skipLongTest(t)
	for name, want := range map[string]int{"a node's directory": exit.Failed, "an empty directory": exit.Refused} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			root := t.TempDir()
			must(t, os.Mkdir(root+"/volume", 0o755))
			if want == exit.Failed {
				serveOrders(t, root+"/volume").stop(t)
			}
			before := readTree(t, root+"/volume")
			n := serveOn(t, root+"/data")
			must(t, unix.Renameat2(unix.AT_FDCWD, root+"/volume", unix.AT_FDCWD, root+"/data", unix.RENAME_EXCHANGE))
			// The node may stop before, during or after this command.
			runChronik(t, "produce", "new", "x", "--create", "--timeout", "2s", "--bootstrap", n.kafka)
			_, why := n.process.(*harness.Process).WaitExit(nodeTimeout)
			if !strings.Contains(why, fmt.Sprint("exit status ", want)) {
				t.Errorf("the node ends with %q, want exit code %d", why, want)
			}
			if after := readTree(t, root+"/data"); after != before {
				t.Error("the node has written to the directory that has taken its path")
			}
			mustRunChronik(t, "wal verify "+root+"/volume")
		})
	}
}

// readTree returns the names and the contents of all files below a directory.
func readTree(t *testing.T, dir string) string {
	var all strings.Builder
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		all.WriteString(name)
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(filepath.Join(dir, name))
		all.Write(content)
		return err
	}))
	return all.String()
}
