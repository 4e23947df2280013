package brokertest

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

// Step is a command of a script.
type Step struct {
	Verb    string
	Words   []string // the arguments without a value
	Pairs   []string // the others, as KEY=VALUE
	Records []string // the words of the lines below the command

	t testing.TB
}

// Value returns the value of an argument, or otherwise if the step has none.
func (s Step) Value(key, otherwise string) string {
	for _, pair := range s.Pairs {
		if value, ok := strings.CutPrefix(pair, key+"="); ok {
			return value
		}
	}
	return otherwise
}

// Int is like Value for a number.
func (s Step) Int(key string, otherwise int) int {
	s.t.Helper()
	n, err := strconv.Atoi(s.Value(key, strconv.Itoa(otherwise)))
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}

// Duration is like Value for a duration, whose default is zero.
func (s Step) Duration(key string) time.Duration {
	s.t.Helper()
	d, err := time.ParseDuration(s.Value(key, "0s"))
	if err != nil {
		s.t.Fatal(err)
	}
	return d
}

// RunScripts runs each datadriven file in testdata in a simulation of its own. begin returns the function that runs the
// steps of one file, and returns their output. Any step may have the argument after=DURATION, which delays it.
func RunScripts(t *testing.T, begin func(t *testing.T) func(Step) string) {
	t.Helper()
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		t.Parallel()
		Run(t, func(t *testing.T) {
			run := begin(t)
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
				s := Step{Verb: d.Cmd, Records: strings.Fields(d.Input), t: t}
				for _, arg := range d.CmdArgs {
					if len(arg.Vals) == 0 {
						s.Words = append(s.Words, arg.Key)
					} else {
						s.Pairs = append(s.Pairs, arg.Key+"="+strings.Join(arg.Vals, ","))
					}
				}
				time.Sleep(s.Duration("after"))
				return run(s)
			})
		})
	})
}
