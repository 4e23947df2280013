package crash

import (
	"bufio"
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
)

var flagResults = flag.String("crash.results", "",
	"file to which a run appends a line with its counts; TestResults adds them up")

// result is one line of the results file: one run of one test.
type result struct {
	Test    string           `json:"programme"`
	From    uint64           `json:"from"` // first seed
	Next    uint64           `json:"next"` // first seed that was not run
	Seconds float64          `json:"seconds"`
	States  int64            `json:"states"` // number of crash states that were checked
	Counted map[string]int64 `json:"counted"`
}

// record appends r to the results file, if one was given and the test passed.
func (r result) record(t *testing.T) {
	t.Helper()
	if *flagResults == "" || t.Failed() {
		return
	}
	f, err := os.OpenFile(*flagResults, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	line, err := json.Marshal(r)
	if err == nil {
		_, err = f.Write(append(line, '\n'))
	}
	if err != nil {
		t.Error(err)
	}
	if err := f.Close(); err != nil {
		t.Error(err)
	}
}

// sumResults adds up the lines of a results file by test. It rejects overlapping seed ranges, which would count twice.
func sumResults(data []byte) (sums map[string]*result, total int64, err error) {
	sums = map[string]*result{}
	type span struct{ from, next uint64 }
	spans := map[string][]span{}
	lines := bufio.NewScanner(bytes.NewReader(data))
	for n := 1; lines.Scan(); n++ {
		var r result
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			return nil, 0, fmt.Errorf("line %d: %w", n, err)
		}
		for _, s := range spans[r.Test] {
			if r.From < s.next && s.from < r.Next {
				return nil, 0, fmt.Errorf("line %d: %s: seeds %d to %d were counted before", n, r.Test,
					max(r.From, s.from), min(r.Next, s.next)-1)
			}
		}
		spans[r.Test] = append(spans[r.Test], span{r.From, r.Next})
		sum := sums[r.Test]
		if sum == nil {
			sum = &result{Test: r.Test, From: r.From, Counted: map[string]int64{}}
			sums[r.Test] = sum
		}
		sum.From, sum.Next = min(sum.From, r.From), max(sum.Next, r.Next)
		sum.Seconds += r.Seconds
		sum.States += r.States
		total += r.States
		for k, v := range r.Counted {
			sum.Counted[k] += v
		}
	}
	return sums, total, lines.Err()
}

// TestResults prints the sums of -crash.results.
func TestResults(t *testing.T) {
	if *flagResults == "" {
		t.Skip("no -crash.results")
	}
	data, err := os.ReadFile(*flagResults)
	if err != nil {
		t.Fatal(err)
	}
	sums, total, err := sumResults(data)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Printf("%d crash states in runs without a failure\n", total)
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		r := sums[name]
		fmt.Printf("\n%s: %d states in %.0f s, seeds up to %d\n", name, r.States, r.Seconds, r.Next-1)
		for _, k := range slices.Sorted(maps.Keys(r.Counted)) {
			fmt.Printf("  %12d %s\n", r.Counted[k], k)
		}
	}
	if total < *flagMinStates {
		t.Errorf("checked %d crash states, want at least %d", total, *flagMinStates)
	}
}

// TestSumUp checks that lines are added up and that overlapping seed ranges are rejected.
func TestSumUp(t *testing.T) {
	lines := func(spans ...uint64) (out []byte) {
		for i := 0; i < len(spans); i += 2 {
			b, err := json.Marshal(result{
				Test: "p", From: spans[i], Next: spans[i+1], States: 5, Counted: map[string]int64{"k": 2},
			})
			if err != nil {
				t.Fatal(err)
			}
			out = append(append(out, b...), '\n')
		}
		return out
	}
	sums, total, err := sumResults(lines(1, 5, 9, 12, 5, 9))
	if err != nil || total != 15 || sums["p"].Counted["k"] != 6 || sums["p"].Next != 12 {
		t.Errorf("sumResults returned %v and the total %d, %v; "+
			"want k counted 6 times, the next seed 12 and the total 15", sums["p"], total, err)
	}
	if _, _, err := sumResults(lines(1, 5, 4, 6)); err == nil {
		t.Error("a seed was counted twice")
	}
}
