package main

import (
	"context"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// cancelOnFailure ends a run when it prints its first failure.
type cancelOnFailure struct{ cancel context.CancelFunc }

func (c cancelOnFailure) Write(line []byte) (int, error) {
	if strings.HasPrefix(string(line), "FAIL") {
		c.cancel()
	}
	return len(line), nil
}

func TestFindsAndKeepsFailure(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	o := options{
		packages: []string{"./testdata/flaky"}, pattern: ".", duration: 10 * time.Minute, processes: 1, busy: 1,
		dir: t.TempDir(), testFlags: []string{"-test.fullpath"},
	}
	if failures, err := stress(ctx, o, cancelOnFailure{cancel}); failures != 1 || err != nil {
		t.Fatalf("stress = %d, %v; want one failure", failures, err)
	}

	counts := readFile(t, filepath.Join(o.dir, "runs.tsv"))
	for _, want := range []string{
		`TestFailsWithManyProcessors\ttrue\t\d+\t\d+\t[15]\n`, `TestSequential\tfalse\t\d+\t\d+\t0\n`,
	} {
		if !regexp.MustCompile(want).MatchString(counts) {
			t.Errorf("no line of the counts matches %q:\n%s", want, counts)
		}
	}
	if strings.Contains(counts, "TestSkipped") {
		t.Errorf("the counts have a test that skips itself:\n%s", counts)
	}

	kept := readFile(t, filepath.Join(o.dir, "failure-1.txt"))
	command := regexp.MustCompile(`(?m)^once, in the same order: (.*)$`).FindStringSubmatch(kept)
	if command == nil || !strings.Contains(kept, "the planted failure") {
		t.Fatalf("the kept failure lacks its command or its output:\n%s", kept)
	}
	if !regexp.MustCompile(`/flaky/\w+_test.go:\d+: .*the planted failure`).MatchString(kept) {
		t.Errorf("the test has not got the flag -test.fullpath:\n%s", kept)
	}
	output, err := exec.Command("sh", "-c", command[1]).CombinedOutput()
	if !strings.Contains(string(output), "the planted failure") {
		t.Errorf("the printed command %s ends with %v, and does not repeat the failure:\n%s", command[1], err, output)
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func TestShareOfRuns(t *testing.T) {
	const rounds = 160
	pkg := &testPackage{}
	want := map[*test]int{
		{pkg: pkg, name: "tiny", cpuTime: time.Millisecond, startsGoroutines: true}:             800,
		{pkg: pkg, name: "quick", cpuTime: 900 * time.Millisecond, startsGoroutines: true}:      160,
		{pkg: pkg, name: "slow", cpuTime: 4 * time.Second, startsGoroutines: true, credit: 0.5}: 16,
		{pkg: pkg, name: "sequential", cpuTime: time.Millisecond, credit: 0.5}:                  16,
	}
	tests := slices.Collect(maps.Keys(want))
	got := map[*test]int{}
	for range rounds {
		for _, b := range nextRound(tests, 1) {
			for _, due := range b.tests {
				got[due] += b.count
			}
		}
	}
	for _, each := range tests {
		if got[each] != want[each] {
			t.Errorf("in %d rounds, the %s test runs %d times, want %d", rounds, each.name, got[each], want[each])
		}
	}
}

func TestFindFailed(t *testing.T) {
	tests := []*test{{name: "TestA"}, {name: "TestAB"}}
	for output, want := range map[string]string{
		"--- FAIL: TestAB (0.00s)\nFAIL\n":                        "TestAB",
		"panic: x\np.work()\ncreated by p.TestA in goroutine 7\n": "TestA",
		"panic: x\np.TestAB.func1()\ncreated by time.goFunc\n":    "TestAB",
		"panic: x\np.work()\ncreated by p.start in goroutine 7\n": "TestA TestAB",
	} {
		var names []string
		for _, failed := range findFailed(tests, output) {
			names = append(names, failed.name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("findFailed(%q) = %s, want %s", output, got, want)
		}
	}
}

func TestSlowPackageIsSplit(t *testing.T) {
	pkg := &testPackage{}
	var tests []*test
	for range 5 {
		tests = append(tests, &test{pkg: pkg, cpuTime: batchTime / 2, credit: 0.95})
	}
	var sizes []int
	for _, b := range nextRound(tests, 1) {
		sizes = append(sizes, len(b.tests))
	}
	slices.Sort(sizes)
	if !slices.Equal(sizes, []int{1, 2, 2}) {
		t.Errorf("five tests of half a batch's time form batches of the sizes %v, want 1, 2 and 2", sizes)
	}
}
