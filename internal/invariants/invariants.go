// Package invariants lets the code check its own invariants, so that a test reports a violation where it happens, and
// not by a later effect.
//
// The checks run in every test binary, which includes the nodes of the simulation. They are off in every other binary,
// unless it is linked with
//
//	-ldflags=-X=chronik.dev/chronik/internal/invariants.forced=on
//
// A check is for what only a bug can cause. Damaged files and wrong requests get errors.
package invariants

import (
	"fmt"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
)

// forced is set by the linker.
var forced string

// Enabled reports whether the checks run. It is no constant, so that tests and binaries share their compiled packages.
var Enabled = testing.Testing() || forced == "on"

// Check calls check if the checks are enabled, and ends the process if it returns an error.
func Check(check func() error) {
	if Enabled {
		exitIfViolated(check())
	}
}

// Mutex is a sync.Mutex that checks the invariants of the state that it guards whenever it is unlocked. The stack of a
// violation therefore shows the critical section that has caused it.
type Mutex struct {
	mu sync.Mutex
	// Invariants runs while the mutex is still locked. It must be set before the first Unlock.
	Invariants func() error
}

// Lock locks the mutex.
func (m *Mutex) Lock() { m.mu.Lock() }

// Unlock checks the invariants and unlocks the mutex.
func (m *Mutex) Unlock() {
	Check(m.Invariants)
	m.mu.Unlock()
}

// exitIfViolated prints an error like a panic, and exits. A real panic could be recovered, as net/http does, or could
// leave a test's cleanup waiting for a mutex that the caller holds.
func exitIfViolated(err error) {
	if err == nil {
		return
	}
	fmt.Fprintf(os.Stderr, "panic: invariant violated: %v\n\n%s\nrunning tests: %s\n", err, debug.Stack(),
		strings.Join(listRunningTests(), " "))
	os.Exit(2)
}

// listRunningTests returns the test functions that appear in the stack of any goroutine.
func listRunningTests() (names []string) {
	stacks := make([]byte, 16<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	for _, match := range regexp.MustCompile(`\.((?:Test|Fuzz)[A-Z]\w*)[.(]`).FindAllSubmatch(stacks, -1) {
		names = append(names, string(match[1]))
	}
	slices.Sort(names)
	return slices.Compact(names)
}
