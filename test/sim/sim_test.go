package sim

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

var (
	firstSeed = flag.Uint64("sim.from", 1, "the first seed")
	seedCount = flag.Uint64("sim.seeds", 1, "the number of seeds")
	stepCount = flag.Int("sim.steps", 40, "the number of random steps of a seed")
	scripts   = flag.String("sim.scripts", "testdata/*.script", "a `pattern` for the files that TestScripts runs")
)

// forEachSeed runs a simulation for each seed.
func forEachSeed(parent *testing.T, run func(*simulation)) {
	parent.Parallel()
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		parent.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			// Package testing applies -failfast only to tests that have not been queued yet.
			if parent.Failed() && flag.Lookup("test.failfast").Value.String() == "true" {
				return
			}
			clitest.Run(t, seed, func(w *world.World) {
				s := newSimulation(w)
				run(s)
				s.finish()
			})
		})
	}
}

// populate gives a new cluster its first topics, clients and permissions.
func (s *simulation) populate() {
	s.do("create", "create")
	s.step("produce t1")
	s.step("produce t2")
	s.do("consume", "consume", "consume")
	s.step("user alice set")
	s.step("acl alice allow")
	s.step("wait 5s")
}

func TestSeeds(t *testing.T) {
	forEachSeed(t, func(s *simulation) {
		s.do("cluster")
		s.populate()
		s.do("transact")
		s.improvise(*stepCount, slices.Concat(basicActions, clientActions, faultActions, commandActions))
	})
}

func TestMirrorSeeds(t *testing.T) {
	forEachSeed(t, func(s *simulation) { s.improviseWithMirror(*stepCount) })
}

func TestScripts(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob(*scripts)
	if len(files) == 0 {
		t.Fatalf("no script matches %s (%v)", *scripts, err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".script"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			forEachSeed(t, func(s *simulation) {
				for line := range strings.Lines(string(text)) {
					s.step(line)
				}
			})
		})
	}
}
