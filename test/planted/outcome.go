package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

// testTimeout is how long one test may run.
const testTimeout = 4 * time.Minute

// binaryPlaceholder, in a catcher's command, is replaced by the path of a chronik binary that contains the bug.
const binaryPlaceholder = "$CHRONIK"

// outcome is the result of one run of a catcher.
type outcome struct {
	patch   patch // zero in a control run
	catcher string
	broken  error // the run is invalid, for example because the patch does not compile
	late    bool  // a signal arrived before the run finished
	caught  bool
	test    string // the test that failed
	message string // its first message
	took    string
	output  string
}

// isControl reports whether this is a run without a bug.
func (o *outcome) isControl() bool { return o.patch.name == "" }

var (
	failedTest     = regexp.MustCompile(`(?m)^ *--- FAIL: (\S+)`)
	testDuration   = regexp.MustCompile(`(?m)^(?:FAIL|ok)\s+\S+\s+([\d.]+s|\(cached\))`)
	sourcePosition = regexp.MustCompile(`^[a-z_]+_test\.go:\d+:\s*`)
	compileError   = regexp.MustCompile(`(?m)^\s*# chronik\.dev/|\[build failed\]`)
	lostOrCorrupt  = regexp.MustCompile(`"(lost|invented)":[1-9]\d*|wal verify exits 3 after kill -9|` +
		`[1-9]\d* records were (lost without an|delivered after a confirmed) acceptance`)
)

// runCatcher runs the catcher and records the result in o.
func (o *outcome) runCatcher(ctx context.Context, work string) {
	defer func() { o.late = ctx.Err() != nil && !o.caught }()
	flags := "-vet=off -failfast -timeout=" + testTimeout.String()
	if !o.isControl() {
		// Compile first. Otherwise a catcher that builds chronik itself would report the compile error as a test
		// failure.
		overlay, err := o.patch.compile(ctx, work)
		if err != nil {
			o.broken = err
			return
		}
		flags += " -count=1 -overlay=" + overlay
	}
	command := o.catcher
	if strings.Contains(command, binaryPlaceholder) {
		path := filepath.Join(work, "chronik-"+o.patch.name)
		command = strings.ReplaceAll(command, binaryPlaceholder, path)
		if out, err := goCommand(ctx, "go build -o "+path+" ./cmd/chronik", flags); err != nil {
			o.broken = fmt.Errorf("%s does not compile: %w\n%s", o.name(), err, out)
			return
		}
	}
	begin := time.Now()
	out, err := goCommand(ctx, command, flags)
	o.output, o.took = out, time.Since(begin).Round(100*time.Millisecond).String()
	if m := testDuration.FindStringSubmatch(out); m != nil {
		o.took = m[1]
	}
	o.classify(err)
}

// classify determines from the catcher's error and output whether it detected the bug.
func (o *outcome) classify(err error) {
	tests := failedTest.FindAllStringSubmatchIndex(o.output, -1)
	panicked := strings.Index(o.output, "panic: ")
	_, violation, isViolation := strings.Cut(o.output, "panic: invariant violated: ")
	var exit *exec.ExitError
	switch {
	case err == nil && strings.Contains(o.output, "no tests to run"):
		o.broken = fmt.Errorf("%s runs no test", o.catcher)
	case err == nil:
	case !errors.As(err, &exit):
		o.broken = fmt.Errorf("%s: %w", o.catcher, err)
	case compileError.MatchString(o.output):
		o.broken = fmt.Errorf("%s does not compile with %s:\n%s", o.catcher, o.name(), lastLines(o.output))
	case strings.Contains(o.output, "panic: test timed out"):
		o.broken = fmt.Errorf("%s took more than %v with %s", o.catcher, testTimeout, o.name())
	case o.patch.reporter != "" && !strings.Contains(violation, o.patch.reporter+"("):
		o.broken = fmt.Errorf("%s fails with %s, but no invariant check in %s has ended it:\n%s", o.catcher, o.name(),
			o.patch.reporter, lastLines(o.output))
	case isViolation:
		o.caught = true
		o.message = firstMessage(violation)
	case tests != nil:
		last := tests[len(tests)-1]
		o.caught, o.test, o.message = true, o.output[last[2]:last[3]], firstMessage(o.output[last[1]:])
	case lostOrCorrupt.MatchString(o.output):
		o.caught, o.message = true, lostOrCorrupt.FindString(o.output)
	case panicked >= 0:
		o.caught, o.message = true, firstMessage(o.output[panicked:])
	default:
		o.broken = fmt.Errorf("%s with %s failed without a test failure:\n%s", o.catcher, o.name(), lastLines(o.output))
	}
}

func (o *outcome) name() string {
	if o.isControl() {
		return "no bug"
	}
	return bugsDir + "/" + o.patch.name + ".patch"
}

// compile checks that the patch applies and that its package compiles. It returns the path of a file for go's -overlay.
func (p *patch) compile(ctx context.Context, work string) (string, error) {
	// Each call has its own directory, because the catchers of one patch may run in parallel.
	dir, err := os.MkdirTemp(work, "overlay-")
	if err != nil {
		return "", err
	}
	overlay, err := p.writeOverlay(dir)
	if err != nil {
		return "", err
	}
	if out, err := goCommand(ctx, "go build -o "+os.DevNull+" ./"+p.dir, "-overlay="+overlay); err != nil {
		return "", fmt.Errorf("%s/%s.patch does not compile: %w\n%s", bugsDir, p.name, err, out)
	}
	return overlay, nil
}

// writeOverlay writes the patched files to the directory work and returns the path of a file for go's -overlay.
func (p *patch) writeOverlay(work string) (string, error) {
	files, err := p.apply()
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for file, code := range files {
		changed := filepath.Join(work, p.name+"-"+filepath.Base(file))
		if err := os.WriteFile(changed, []byte(code), 0o600); err != nil {
			return "", err
		}
		if file, err = filepath.Abs(file); err != nil {
			return "", err
		}
		replace[file] = changed
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	name := filepath.Join(work, p.name+".json")
	return name, os.WriteFile(name, text, 0o600)
}

// buildFlags are those of `make test`. Catchers in virtual time need the tag synctests.
const buildFlags = "-trimpath -tags=grpcnotrace,synctests"

// goCommand runs a go command. The flags are passed in GOFLAGS, so they also apply to builds that the tests start.
func goCommand(ctx context.Context, command, flags string) (string, error) {
	args := strings.Fields(command)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that cancellation also kills the children of go
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" "+buildFlags+" "+flags)
	out, err := cmd.CombinedOutput()
	return string(out), err
}
