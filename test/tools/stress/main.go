// Command stress finds tests that fail rarely. `make stress` runs it on the packages of `make test`:
//
//	make stress STRESS='-for 1h'
//	make stress PACKAGES=./broker/cluster/consensus STRESS='-for 1m -run TestStartRefuses'
//
// Make removes a single $, so the end of a pattern is written as $$ or \b.
//
// It builds the tests of each package once, and runs each test alone to learn its CPU time and whether it starts
// goroutines. It then repeats the tests in rounds, in shuffled order and with GOMAXPROCS of 1, 2 and 16, in more
// processes than the machine has processors. Cheap tests that start goroutines get the most runs.
//
// The output of each failure is kept in the directory of the run, and runs.tsv has the counts for each test. The exit
// code is 1 if a test has failed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"time"
)

// options are the settings of a run.
type options struct {
	packages   []string
	buildFlags []string // of go test -c
	testFlags  []string // of the test binaries
	pattern    string   // selects the tests, as -run does
	isShort    bool
	duration   time.Duration // of the repetitions
	processes  int
	busy       int
	dir        string
}

func main() {
	var o options
	build := flag.String("build", "", "`flags` for go test -c")
	args := flag.String("args", "", "further `flags` for the tests of each package, such as a seed")
	flag.StringVar(&o.pattern, "run", ".", "repeat only the tests whose names match this `regexp`")
	flag.BoolVar(&o.isShort, "short", true, "run the tests with -short")
	flag.DurationVar(&o.duration, "for", 10*time.Minute, "how long to repeat the tests, after the first run of each")
	flag.IntVar(&o.processes, "p", 3*runtime.NumCPU(), "test processes that run at the same time")
	flag.IntVar(&o.busy, "busy", (runtime.NumCPU()+1)/2, "threads that only keep a processor busy")
	flag.StringVar(&o.dir, "dir", filepath.Join(".build", "stress", time.Now().Format("20060102-150405")),
		"`directory` for the failures and the counts")
	flag.Parse()
	o.packages = flag.Args()
	o.buildFlags = strings.Fields(*build)
	o.testFlags = strings.Fields(*args)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	failures, err := stress(ctx, o, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "stress:", err)
		os.Exit(2)
	}
	if failures > 0 {
		os.Exit(1)
	}
}

// stress repeats the tests until the time is up or ctx ends, and returns the number of failures.
func stress(ctx context.Context, o options, out io.Writer) (failures int, err error) {
	switch {
	case len(o.packages) == 0:
		return 0, errors.New("no package is named; run `make stress`, or add the packages after the flags")
	case o.processes < 1 || o.busy < 0 || o.duration < 0:
		return 0, errors.New("-p must be at least 1, and -busy and -for must not be negative")
	case strings.Contains(o.pattern, "/"):
		return 0, fmt.Errorf("-run %s selects subtests; name only their test", o.pattern)
	}
	if _, err := regexp.Compile(o.pattern); err != nil {
		return 0, fmt.Errorf("-run: %w", err)
	}
	scratch, err := os.MkdirTemp("", "stress")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(scratch)
	// This is the TMPDIR of the tests, and some of them access their files as another user.
	if err := os.Chmod(scratch, 0o711); err != nil {
		return 0, err
	}

	fmt.Fprintln(out, "building the tests")
	tests, err := buildTests(ctx, o, scratch)
	if err != nil {
		return 0, err
	}
	r := &runner{options: o, scratch: scratch, report: &report{options: o, out: out}}
	fmt.Fprintf(out, "running each of %d tests alone\n", len(tests))
	if tests, err = r.measureAll(ctx, tests); err != nil {
		return 0, err
	}

	if ctx.Err() != nil {
		return 0, errors.New("interrupted before each test had run once")
	}
	fmt.Fprintf(out, "repeating %d tests for %s; failures go to %s\n", len(tests), o.duration, o.dir)
	if err := r.repeat(ctx, tests); err != nil {
		return 0, err
	}
	return r.report.finish(tests)
}
