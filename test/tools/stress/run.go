package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// batchLimit only ends a process that hangs. The test binary then prints its goroutines.
const batchLimit = 10 * time.Minute

// runner runs batches, and tells the report their results.
type runner struct {
	options
	scratch string
	report  *report
}

// result is the outcome of a batch.
type result struct {
	command string // for a shell in the directory of the package
	output  string
	cpuTime time.Duration
	failure error // nil if every test has passed
}

// repeat runs rounds until the time is up. The batches that have begun by then run to their end.
func (r *runner) repeat(ctx context.Context, tests []*test) error {
	stopBusy := keepBusy(r.busy)
	defer stopBusy()
	period, cancel := context.WithTimeout(ctx, r.duration)
	defer cancel()
	return inParallel(period, r.processes, rounds(period, tests), func(b batch) error {
		_, err := r.run(ctx, b)
		return err
	})
}

// keepBusy starts threads that only use processor time.
func keepBusy(threads int) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	for range threads {
		go func() {
			runtime.LockOSThread()
			for ctx.Err() == nil {
			}
		}()
	}
	return stop
}

// inParallel calls do for each item, with a limit on the concurrent calls. It starts no call after an error, or after
// ctx has ended.
func inParallel[T any](ctx context.Context, limit int, items iter.Seq[T], do func(T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(limit)
	for item := range items {
		if ctx.Err() != nil {
			break
		}
		group.Go(func() error { return do(item) })
	}
	return group.Wait()
}

// run runs a batch in a new process. A test that fails is no error.
func (r *runner) run(ctx context.Context, b batch, extraFlags ...string) (result, error) {
	var names []string
	for _, t := range b.tests {
		names = append(names, t.name)
	}
	pattern := "^(" + strings.Join(names, "|") + ")$"
	flags := []string{
		fmt.Sprintf("-test.short=%t", r.isShort),
		fmt.Sprintf("-test.count=%d", b.count),
		fmt.Sprintf("-test.shuffle=%d", rand.Int32()),
	}
	flags = append(flags, r.testFlags...)
	maxProcs := fmt.Sprintf("GOMAXPROCS=%d", b.procs)

	pkg := b.tests[0].pkg
	cmd := exec.CommandContext(ctx, pkg.binary, "-test.run="+pattern, "-test.timeout="+batchLimit.String())
	cmd.Args = append(append(cmd.Args, flags...), extraFlags...)
	cmd.Dir = pkg.dir
	// The scratch directory also takes the files of a test that crashes or is interrupted.
	cmd.Env = append(cmd.Environ(), maxProcs, "TMPDIR="+r.scratch)
	// In a process group of its own, a test does not get the terminal's interrupt, which would look like a failure.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Minute // for a process that a test has left behind, and that still has its output
	output, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		return result{}, nil // an interrupted batch has no result
	}
	if _, isExit := errors.AsType[*exec.ExitError](err); err != nil && !isExit && !errors.Is(err, exec.ErrWaitDelay) {
		return result{}, err
	}

	environment := maxProcs
	if seed := os.Getenv("RAPID_SEED"); seed != "" {
		environment += " RAPID_SEED=" + seed
	}
	res := result{
		command: fmt.Sprintf("%s go test %s %s %s -test.run='%s'", environment, strings.Join(r.buildFlags, " "),
			pkg.importPath, strings.Join(flags, " "), pattern),
		output:  string(output),
		cpuTime: cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(),
		failure: err,
	}
	return res, r.report.add(b, res)
}
