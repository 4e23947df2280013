package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/cmd/chronik/cli"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/walinspect"
	"chronik.dev/chronik/walinspect/doctor"
)

// cmdHeal runs doctor on a directory and expects CODE as the first diagnosis. It then runs only the commands that the
// tools print, until doctor advises starting the node. It sets $LOST to the announced losses: those of the applied
// plans, and those that doctor predicts for the next startup.
func cmdHeal(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: heal DIR CODE")
	}
	dir, code := args[0], args[1]
	var lost []string
	for step := 0; ; step++ {
		diagnosis := runInScript(ts, "doctor", dir) // the exit code is the severity
		text := diagnosis.Stdout
		if step == 0 && !strings.Contains(text, "\n1. "+code+" (") {
			ts.Fatalf("doctor does not name %s first:\n%s%s", code, text, diagnosis.Stderr)
		}
		next := restOfLine(text, "next: ")
		ts.Logf("step %d: %s", step+1, next)
		if strings.HasPrefix(next, "chronik serve --data-dir ") {
			announced := regexp.MustCompile(`(?m)^ +(?:lost|content): +(\S+) offsets (\d+)-(\d+)`)
			for _, l := range announced.FindAllStringSubmatch(text, -1) {
				lost = append(lost, fmt.Sprintf("%s: %s to %s", l[1], l[2], l[3]))
			}
			keepOutput(ts, diagnosis)
			break
		}
		if step == 6 {
			ts.Fatalf("doctor still has advice after six steps:\n%s", text)
		}
		out := runPrintedCommand(ts, next)
		if strings.HasPrefix(next, "chronik repair apply ") {
			continue // this command applied the plan
		}
		apply := restOfLine(out, "To do it: ")
		if apply == "" {
			ts.Fatalf("%q leads to no plan:\n%s", next, out)
		}
		ts.Logf("        %s", apply)
		for _, line := range strings.Split(out, "\n") {
			if strings.Contains(line, "acknowledged: ") {
				lost = append(lost, strings.TrimSpace(line))
			}
		}
		if strings.HasPrefix(next, "chronik recover ") {
			lost = append(lost, listLostRanges(ts, runPrintedCommand(ts, next+" -o json"))...)
		}
		runPrintedCommand(ts, apply)
	}
	ts.Setenv("LOST", strings.Join(lost, "; "))
	n, _ := strconv.Atoi(ts.Getenv("HEALED")) // unset means 0
	ts.Setenv("HEALED", strconv.Itoa(n+1))
}

// listLostRanges returns the loss in the JSON of a recovery's plan, in the words of `repair plan`.
func listLostRanges(ts *testscript.TestScript, plan string) (lines []string) {
	var document struct {
		Data struct{ Loss inventory.Loss }
	}
	ts.Check(json.Unmarshal([]byte(plan), &document))
	for _, p := range document.Data.Loss.Partitions {
		for _, r := range p.Lost {
			lines = append(lines, fmt.Sprintf("%s: %s, offsets %d to %d", p.PartitionName,
				humanize.Count(r.Len(), "record"), r.First, r.Last()))
		}
		if p.UnknownFrom != nil {
			lines = append(lines, fmt.Sprintf("%s: records from %d onward", p.PartitionName, *p.UnknownFrom))
		}
	}
	return lines
}

// cmdHealed fails if heal has succeeded fewer than COUNT times.
func cmdHealed(ts *testscript.TestScript, _ bool, args []string) {
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	if n, _ := strconv.Atoi(ts.Getenv("HEALED")); n < want {
		ts.Fatalf("only %d incidents were repaired", n)
	}
}

var (
	knownLoss   = regexp.MustCompile(`orders-0: (?:\d+ records?, offsets )?(\d+) to (\d+)`)
	unknownLoss = regexp.MustCompile(`orders-0: records from (\d+) onward`)
)

// cmdBalance reads all of orders-0 and checks that its records and the losses in $LOST add up to the N records that
// were produced. A loss of unknown size must start at the announced offset.
func cmdBalance(ts *testscript.TestScript, _ bool, args []string) {
	sent, err := strconv.Atoi(args[0])
	ts.Check(err)
	client, err := newAdminClient(ts.Getenv("KAFKA"))
	ts.Check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	ends, err := client.ListEndOffsets(ctx, "orders")
	ts.Check(err)
	end, ok := ends.Lookup("orders", 0)
	if !ok || end.Err != nil {
		ts.Fatalf("orders-0 is not served: %v", end.Err)
	}
	lost, inside := 0, 0
	for _, m := range knownLoss.FindAllStringSubmatch(ts.Getenv("LOST"), -1) {
		first, _ := strconv.Atoi(m[1])
		last, _ := strconv.Atoi(m[2])
		lost += last - first + 1
		if first < int(end.Offset) {
			inside += last - first + 1
		}
	}
	if m := unknownLoss.FindStringSubmatch(ts.Getenv("LOST")); m != nil && m[1] == strconv.FormatInt(end.Offset, 10) {
		lost = sent - int(end.Offset)
	}
	cmdConsume(ts, false, []string{"orders", strconv.Itoa(int(end.Offset) - inside)})
	if int(end.Offset)-inside+lost != sent {
		ts.Fatalf("%d of %d records remain, but the announced loss is: %s", end.Offset, sent,
			ts.Getenv("LOST"))
	}
}

// restOfLine returns the rest of the line after the first occurrence of prefix.
func restOfLine(text, prefix string) string {
	_, rest, ok := strings.Cut(text, prefix)
	if !ok {
		return ""
	}
	line, _, _ := strings.Cut(rest, "\n")
	return line
}

// runPrintedCommand runs a command as the tools print it and returns its stdout. The command must succeed.
func runPrintedCommand(ts *testscript.TestScript, line string) string {
	words := strings.Fields(line)
	if len(words) < 2 || words[0] != "chronik" {
		ts.Fatalf("%q is not a chronik command", line)
	}
	r := runInScript(ts, words[1:]...)
	if err := r.Err(); err != nil {
		ts.Fatalf("running the printed command %s: %v", line, err)
	}
	return r.Stdout
}

// TestNextCommands checks that every command that doctor and wal verify advise exists and accepts the advised flags.
func TestNextCommands(t *testing.T) {
	root := cli.NewRoot(&output.App{Host: host.OS(), In: strings.NewReader(""), Out: &bytes.Buffer{},
		Err: &bytes.Buffer{}})
	disk := vfstest.NewMem(1)
	if err := errors.Join(vfs.MkdirAll(disk, "DIR/wal"), vfs.MkdirAll(disk, "DIR/topics")); err != nil {
		t.Fatal(err)
	}
	files, err := walinspect.Open(walinspect.Options{FS: disk, Path: "DIR"})
	if err != nil {
		t.Fatal(err)
	}
	lines := doctor.NextCommands(files)
	if len(lines) < 8 {
		t.Fatalf("only %d commands: %q", len(lines), lines)
	}
	reclaim := regexp.MustCompile(`^(sudo )?chown -R \w+ DIR && (sudo )?chmod -R u\+rwX DIR && `)
	for _, line := range lines {
		line = reclaim.ReplaceAllString(line, "") // test/production runs these programs
		// `recover` takes a word that is neither a path nor an existing directory for a subcommand.
		words := strings.Fields(strings.TrimPrefix(strings.ReplaceAll(line, " DIR", " ./DIR"), "sudo "))
		if words[0] != filepath.Base(root.Use) {
			t.Errorf("%q is not a %s command", line, root.Use)
			continue
		}
		cmd, rest, err := root.Find(words[1:])
		if err != nil || !cmd.Runnable() || (cmd.HasSubCommands() && !strings.Contains(cmd.Use, " ")) {
			t.Errorf("%q: no such command (%v)", line, err)
			continue
		}
		if err := validateCommandLine(cmd, rest); err != nil {
			t.Errorf("the suggested command %q is invalid: %v", line, err)
		}
	}
}

// validateCommandLine returns an error if a command rejects the flags or arguments.
func validateCommandLine(cmd *cobra.Command, rest []string) error {
	if err := cmd.ParseFlags(rest); err != nil {
		return err
	}
	if err := cmd.ValidateArgs(cmd.Flags().Args()); err != nil {
		return err
	}
	return cmd.ValidateRequiredFlags()
}
