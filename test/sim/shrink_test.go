package sim

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/test/sim/world"
)

var (
	scriptToShrink = flag.String("sim.shrink", "", "the `file` with the failed script that TestShrink shortens")
	failurePattern = flag.String("sim.match", "", "a `regexp` for the failure that TestShrink keeps (default: the first)")
)

// TestShrink repeats a failed script, and drops the steps that its failure does not need.
func TestShrink(t *testing.T) {
	if *scriptToShrink == "" {
		t.Skip("it needs -sim.shrink")
	}
	text, err := os.ReadFile(*scriptToShrink)
	if err != nil {
		t.Fatal(err)
	}
	if world.IsChild() {
		simulate(t, *firstSeed, func(s *simulation) { s.runScript(string(text)) })
		return
	}
	wanted, result := *failurePattern, *scriptToShrink+".short"
	dir := t.TempDir()
	fails := func(steps []string) bool {
		candidate := filepath.Join(dir, "candidate")
		writeScript(t, candidate, steps)
		for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
			output, err := world.TryChild(t, dir, "-sim.shrink="+candidate, fmt.Sprint("-sim.from=", seed))
			if err != nil && wanted == "" {
				wanted = patternOfFailure(output)
			}
			if err != nil && wanted != "" && regexp.MustCompile(wanted).MatchString(output) {
				writeScript(t, result, steps) // at once, so that an interrupted search leaves its best result
				t.Logf("%d steps fail with seed %d", len(steps), seed)
				return true
			}
		}
		return false
	}
	steps := strings.Split(strings.TrimSpace(string(text)), "\n")
	if !fails(steps) {
		t.Fatalf("none of %d runs has the failure; raise -sim.seeds, or set -sim.match", *seedCount)
	}
	steps = shrink(steps, fails)
	t.Logf("%s fails with %q:\n%s", result, wanted, strings.Join(steps, "\n"))
}

func writeScript(t *testing.T, name string, steps []string) {
	if err := os.WriteFile(name, []byte(strings.Join(steps, "\n")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
}

var failureLine = regexp.MustCompile(`(?m)^violation after \S+ (.{1,60})|(panic: .{1,40}|virtual time stands still)`)

// patternOfFailure returns a regexp for the failure in an output, with any numbers. It returns "" if it finds none.
func patternOfFailure(output string) string {
	m := failureLine.FindStringSubmatch(output)
	if m == nil {
		return ""
	}
	return regexp.MustCompile(`\d+`).ReplaceAllLiteralString(regexp.QuoteMeta(m[1]+m[2]), `\d+`)
}

// shrink removes ever shorter runs of steps, until the failure needs each remaining step.
func shrink(steps []string, fails func([]string) bool) []string {
	for size := max(1, len(steps)/2); ; size = max(1, size/2) {
		before := len(steps)
		for end := len(steps); end > 0; end -= size {
			if candidate := slices.Concat(steps[:max(0, end-size)], steps[end:]); fails(candidate) {
				steps = candidate
			}
		}
		if size == 1 && len(steps) == before {
			return steps
		}
	}
}

func TestShrinkKeepsNeededSteps(t *testing.T) {
	got := shrink(strings.Split("abcdefghijk", ""), func(steps []string) bool {
		has := func(step string) bool { return slices.Contains(steps, step) }
		return has("a") && has("e") && has("k") && (has("j") || !has("b")) // j can only go after b
	})
	if want := []string{"a", "e", "k"}; !slices.Equal(got, want) {
		t.Errorf("the steps are %v, want %v", got, want)
	}
}

func TestShrinkTellsFailuresApart(t *testing.T) {
	pattern := regexp.MustCompile(patternOfFailure("check\nviolation after 3m2s: node 2 has exited (code 7)\n"))
	for output, want := range map[string]bool{
		"violation after 9s: node 13 has exited (code 7)": true,
		"violation after 3m2s: node 2 is not ready":       false,
	} {
		if got := pattern.MatchString(output); got != want {
			t.Errorf("%v matches %q: %v, want %v", pattern, output, got, want)
		}
	}
}
