package invariants

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

const childVariable = "CHRONIK_TEST_VIOLATE"

// counter must stay even.
type counter struct {
	mu    Mutex
	value int
}

func (c *counter) check() error {
	if c.value%2 != 0 {
		return fmt.Errorf("%d is odd", c.value)
	}
	return nil
}

func (c *counter) add(n int) {
	c.mu.Lock()
	c.value += n
	c.mu.Unlock()
}

// TestViolationEndsTheTest runs itself in a second process, which breaks an invariant and tries to recover.
func TestViolationEndsTheTest(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		defer func() { _ = recover() }()
		c := &counter{}
		c.mu.Invariants = c.check
		c.add(2)
		c.add(1)
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	child := exec.Command(self, "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childVariable+"=1")
	output, err := child.CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 2 {
		t.Errorf("the process has ended with %v, want the exit code 2", err)
	}
	for _, want := range []string{"invariant violated: 3 is odd", "(*counter).add(", "running tests: " + t.Name()} {
		if !strings.Contains(string(output), want) {
			t.Errorf("the report lacks %q:\n%s", want, output)
		}
	}
}

func TestBinariesCheckOnlyIfForced(t *testing.T) {
	if testing.Short() {
		t.Skip("links two programs")
	}
	for linkerFlags, wantReport := range map[string]bool{
		"": false, "-X=chronik.dev/chronik/internal/invariants.forced=on": true,
	} {
		output, err := exec.Command("go", "run", "-ldflags="+linkerFlags, "./testdata/violate").CombinedOutput()
		isReported := strings.Contains(string(output), "invariant violated: planted")
		if isReported != wantReport || (err != nil) != wantReport {
			t.Errorf("with the linker flags %q, the program ends with %v and prints %q; want a report: %t",
				linkerFlags, err, output, wantReport)
		}
	}
}
