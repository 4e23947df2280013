package world

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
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
)

var profileFile = flag.String("sim.cpuprofile", "", "write a CPU profile of the simulation to this `file`")

// childVariable is set in the process that runs one simulation. Its value is the directory for the evidence.
const childVariable = "CHRONIK_SIM_CHILD"

// IsChild reports whether Run has started this process. Such a process exits without returning to TestMain.
func IsChild() bool { return os.Getenv(childVariable) != "" }

// Run runs a simulation. The seed chooses World.Rand, the delays of the network and what a power loss leaves. It does
// not fix the scheduling of goroutines. Run must be the last statement of its test or subtest.
//
// Each simulation is a process of its own, which runs the same test again. Libraries keep channels in global pools, and
// a channel cannot be used in two testing/synctest bubbles. The process ends with the simulation, so a test need not
// stop its nodes and clients. A failed run keeps its log and its disks, and prints where.
func Run(t *testing.T, seed uint64, simulate func(w *World)) {
	t.Helper()
	if !IsChild() {
		RunChild(t)
		return
	}
	if *profileFile != "" {
		if err := pprof.StartCPUProfile(createFile(t, *profileFile)); err != nil {
			t.Fatal(err)
		}
	}
	var seconds atomic.Int64
	result := make(chan int)
	var current atomic.Pointer[World]
	go supervise(&current, &seconds, result)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, seed, os.Getenv(childVariable))
		current.Store(w)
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

func createFile(t *testing.T, name string) *os.File {
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// RunChild is what Run does outside the process of the simulation. It returns the output of a run that has passed.
func RunChild(t *testing.T) string {
	t.Helper()
	dir, err := makeRunDir(t)
	if err != nil {
		t.Fatal(err)
	}
	output, err := TryChild(t, dir)
	if err != nil {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, outputFile), []byte(output), 0o644))
		pruneRuns(evidenceRoot())
		t.Fatalf("the simulation failed (%v):\n%s\nits evidence is in %s", err, output, dir)
	}
	t.Log(output)
	if *logDir == "" {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	}
	return output
}

// TryChild runs the current test in a new process, which writes its evidence to dir. The process gets the flags that do
// not belong to package testing, and then the given ones. A failed simulation does not fail the test.
func TryChild(t *testing.T, dir string, flags ...string) (output string, err error) {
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
	cmd := exec.CommandContext(t.Context(), self, append(args, flags...)...)
	// The settings of the user's own nodes and commands must not reach the simulated ones.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CHRONIKD_") || strings.HasPrefix(variable, "KAFKA_")
	})
	cmd.Env = append(cmd.Env, childVariable+"="+dir, "GOMAXPROCS=1", "GOGC=200", "TZ=UTC")
	out, err := cmd.CombinedOutput()
	text, hasEnded := strings.CutSuffix(statusLine.ReplaceAllString(string(out), ""), endMarker)
	if err != nil || !hasEnded {
		return text, cmp.Or(err, errors.New("the process has run no simulation"))
	}
	used := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return fmt.Sprintf("%.1f CPU seconds\n%s", used.Seconds(), text), nil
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
func supervise(current *atomic.Pointer[World], seconds *atomic.Int64, result <-chan int) {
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
		} else if checks%blockedChecks == 0 && reportStall(checks >= busyChecks) {
			// A stalled goroutine may hold the lock of a disk.
			time.AfterFunc(time.Minute, func() { os.Exit(1) })
			current.Load().saveDisks()
			os.Exit(1)
		}
	}
}

// reportStall prints the goroutines that keep virtual time from advancing. It returns false if they are only slow.
func reportStall(isOverdue bool) bool {
	dump := make([]byte, 64<<20)
	var culprits []string
	for stack := range strings.SplitSeq(string(dump[:runtime.Stack(dump, true)]), "\n\n") {
		state, _, _ := strings.Cut(stack, "\n")
		if !strings.Contains(state, "synctest bubble") || strings.Contains(state, "(durable)") {
			continue
		}
		if !strings.Contains(state, "Mutex") && !isOverdue {
			return false
		}
		culprits = append(culprits, stack)
	}
	if len(culprits) == 0 && !isOverdue {
		return false
	}
	fmt.Printf("virtual time stands still; a lock that is held across a wait must be a waitlock.Mutex, and franz-go "+
		"needs the build tag synctests\n\n%s\n", strings.Join(culprits, "\n\n"))
	return true
}
