package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestCompileErrorIsNotCaught checks that a patch that does not compile is an error, even though its catcher fails.
func TestCompileErrorIsNotCaught(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("p", 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"go.mod": "module m\n", "p/p.go": "package p\n\nconst n = 1\n"} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p, err := parse("bug", "Wrong n.\n\nin: p\ncaught by: go test ./p\n@@\n-const n = 1\n+const n = missing")
	if err != nil {
		t.Fatal(err)
	}
	o := outcome{patch: p, catcher: p.catchers[0]}
	o.runCatcher(t.Context(), t.TempDir())
	if o.caught || o.broken == nil || !strings.Contains(o.broken.Error(), "does not compile") {
		t.Errorf("caught: %t, error: %v", o.caught, o.broken)
	}
}

// TestViolationMustBeReportedAtItsPlace checks that a later effect does not count for a patch with "reported in:".
func TestViolationMustBeReportedAtItsPlace(t *testing.T) {
	failure := exec.Command("false").Run()
	for output, wantCaught := range map[string]bool{
		"panic: invariant violated: want 1 <= 0\n\nm/p.(*Log).truncate(0x1)\n": true,
		"panic: invariant violated: want 1 <= 0\n\nm/p.(*Log).append(0x1)\n":   false,
		"--- FAIL: TestRead (0.00s)\n    m/p.(*Log).truncate(0x1)\n":           false,
	} {
		o := outcome{patch: patch{name: "bug", reporter: "p.(*Log).truncate"}, output: output}
		o.classify(failure)
		if o.caught != wantCaught || (o.broken == nil) != wantCaught {
			t.Errorf("with the output %q, caught is %t and the error %v; want caught %t", output, o.caught, o.broken,
				wantCaught)
		}
	}
}
