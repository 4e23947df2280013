package world

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

var (
	logDir      = flag.String("sim.log", "", "a `directory` for the logs of nodes and commands, and the disks after a failure")
	profileFile = flag.String("sim.cpuprofile", "", "write a CPU profile of the simulation to this `file`")
)

// childVariable is set in the process that runs one simulation.
const childVariable = "CHRONIK_SIM_CHILD"

// IsChild reports whether Run has started this process. Such a process exits without returning to TestMain.
func IsChild() bool { return os.Getenv(childVariable) != "" }

// Run runs a simulation. The seed chooses World.Rand, the delays of the network and what a power loss leaves. It does
// not fix the scheduling of goroutines. Run must be the last statement of its test or subtest.
//
// Each simulation is a process of its own, which runs the same test again. Libraries keep channels in global pools, and
// a channel cannot be used in two testing/synctest bubbles. The process ends with the simulation, so a test need not
// stop its nodes and clients.
func Run(t *testing.T, seed uint64, simulate func(w *World)) {
	t.Helper()
	if !IsChild() {
		runChild(t)
		return
	}
	log := io.Discard
	if *logDir != "" {
		log = createFile(t, outputPath(t)+".log")
	}
	if *profileFile != "" {
		if err := pprof.StartCPUProfile(createFile(t, *profileFile)); err != nil {
			t.Fatal(err)
		}
	}
	var seconds atomic.Int64
	result := make(chan int)
	go supervise(&seconds, result)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, seed, log)
		go func() {
			for range time.Tick(time.Second) {
				// Like a kernel, the file server writes back what no process has fsynced.
				if seconds.Add(1)%30 == 0 {
					_ = w.archiveDisk.SyncFS(ArchiveDir) // fails only if a test has removed the directory
				}
			}
		}()
		// This is the first cleanup, so it runs after those of the test, which may still fail it.
		t.Cleanup(func() {
			code := 0
			if t.Failed() {
				code = 1
				w.saveDisks()
			}
			result <- code
			<-result // blocks until the process exits
		})
		defer func() {
			if cause := recover(); cause != nil {
				t.Errorf("panic: %v\n%s", cause, debug.Stack())
			}
		}()
		simulate(w)
	})
}

func outputPath(t *testing.T) string {
	return filepath.Join(*logDir, strings.ReplaceAll(t.Name(), "/", "-"))
}

// saveDisks copies the tree of all files to the directory of -sim.log, where the offline tools can read it.
func (w *World) saveDisks() {
	if *logDir == "" {
		return
	}
	disks := []*vfstest.Mem{w.archiveDisk.Kill()}
	for _, m := range w.machines {
		disks = append(disks, m.Disk().Kill())
	}
	err := os.RemoveAll(outputPath(w.T))
	for _, disk := range disks {
		for _, name := range disk.Files() {
			path := filepath.Join(outputPath(w.T), name)
			content, readErr := disk.Bytes(name)
			err = cmp.Or(err, readErr, os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, content, 0o644))
		}
	}
	if err != nil {
		w.Error(err)
	}
}

func createFile(t *testing.T, name string) *os.File {
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// runChild runs the current test in a new process, with the flags that do not belong to package testing.
func runChild(t *testing.T) {
	t.Helper()
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	args := []string{"-test.v", "-test.run=" + pattern}
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") || f.Name == "test.short" || f.Name == "test.timeout" {
			args = append(args, "-"+f.Name+"="+f.Value.String())
		}
	})
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), self, args...)
	// The settings of the user's own nodes and commands must not reach the simulated ones.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CHRONIKD_") || strings.HasPrefix(variable, "KAFKA_")
	})
	cmd.Env = append(cmd.Env, childVariable+"=1", "GOMAXPROCS=1", "GOGC=200", "TZ=UTC")
	out, err := cmd.CombinedOutput()
	text, hasEnded := strings.CutSuffix(statusLine.ReplaceAllString(string(out), ""), endMarker)
	if err != nil || !hasEnded {
		t.Fatalf("the simulation failed (%v):\n%s", err, text)
	}
	t.Logf("%.1f CPU seconds\n%s", (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds(), text)
}

var statusLine = regexp.MustCompile(`(?m)^=== .*\n`)

// endMarker proves that the process has run a simulation, and not merely found no test.
const endMarker = "end of the simulation\n"

// The number of checks, a second apart, after which virtual time counts as stalled.
const (
	blockedChecks = 10  // if no goroutine of the simulation can run
	busyChecks    = 300 // otherwise
)

// supervise runs in real time. It ends the process with the result of the simulation, or when virtual time stands
// still.
func supervise(seconds *atomic.Int64, result <-chan int) {
	var seen int64
	for checks := 1; ; checks++ {
		select {
		case code := <-result:
			pprof.StopCPUProfile()
			fmt.Print(endMarker)
			os.Exit(code)
		case <-time.After(time.Second):
		}
		if now := seconds.Load(); now != seen {
			seen = now
			checks = 0
		} else if checks%blockedChecks == 0 {
			exitIfStalled(checks >= busyChecks)
		}
	}
}

// exitIfStalled prints the goroutines that keep virtual time from advancing, unless they are only slow.
func exitIfStalled(isOverdue bool) {
	dump := make([]byte, 64<<20)
	var culprits []string
	for stack := range strings.SplitSeq(string(dump[:runtime.Stack(dump, true)]), "\n\n") {
		state, _, _ := strings.Cut(stack, "\n")
		if !strings.Contains(state, "synctest bubble") || strings.Contains(state, "(durable)") {
			continue
		}
		if !strings.Contains(state, "Mutex") && !isOverdue {
			return
		}
		culprits = append(culprits, stack)
	}
	if len(culprits) == 0 && !isOverdue {
		return
	}
	fmt.Printf("virtual time stands still; a lock that is held across a wait must be a waitlock.Mutex, and franz-go "+
		"needs the build tag synctests\n\n%s\n", strings.Join(culprits, "\n\n"))
	os.Exit(1)
}
