package clitest

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"chronik.dev/chronik/test/sim/world"
)

// RunTranscripts runs each testscript file as a parallel subtest, in a world of its own. prepare returns the commands
// that the script can use in that world.
func RunTranscripts(t *testing.T, files []string, prepare func(w *world.World) testscript.Params) {
	if len(files) == 0 {
		t.Fatal("no transcripts")
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			Run(t, 1, func(w *world.World) {
				params := prepare(w)
				params.Files = []string{file}
				testscript.RunT(inlineT{w.T}, params)
			})
		})
	}
}

// inlineT runs a script on the calling goroutine, because a test in virtual time cannot have subtests.
type inlineT struct{ *testing.T }

func (t inlineT) Parallel()                               {}
func (t inlineT) Verbose() bool                           { return false }
func (t inlineT) Run(_ string, script func(testscript.T)) { script(t) }

// KeepOutput makes the output of a process available to the script commands stdout and stderr.
func KeepOutput(ts *testscript.TestScript, r world.Result) {
	fmt.Fprint(ts.Stdout(), r.Stdout)
	fmt.Fprint(ts.Stderr(), r.Stderr)
}
