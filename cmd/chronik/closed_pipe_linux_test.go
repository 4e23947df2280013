package main

import (
	"bufio"
	"context"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// TestConsumerLeavesGroupWhenPipeCloses reads one line from a member of a group, as head(1) does.
func TestConsumerLeavesGroupWhenPipeCloses(t *testing.T) {
	chronik, kafka, _, _, _ := startNode(t)
	admin, err := newAdminClient(kafka)
	must(t, err)
	defer admin.Close()
	// The first consumer is writing when its pipe closes, and the second one waits for records.
	for name, records := range map[string]int{"writing": 1000, "waiting": 1} {
		produce := exec.Command(chronik, "produce", name, "--create", "--bootstrap", kafka)
		produce.Stdin = strings.NewReader(strings.Repeat(strings.Repeat("x", 500)+"\n", records))
		must(t, produce.Run())

		ctx, cancel := context.WithTimeout(t.Context(), nodeTimeout)
		defer cancel()
		var stderr strings.Builder
		consume := exec.CommandContext(ctx, chronik, "consume", name, "--group", name, "--bootstrap", kafka)
		consume.Stderr = &stderr
		pipe, err := consume.StdoutPipe()
		must(t, err)
		must(t, consume.Start())
		_, err = bufio.NewReader(pipe).ReadString('\n')
		must(t, err)
		must(t, pipe.Close())
		err = consume.Wait()
		if consume.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGPIPE || stderr.Len() > 0 {
			t.Errorf("the %s consumer ended with %v and printed %q; want SIGPIPE and no message", name, err, &stderr)
		}
		groups, err := admin.DescribeGroups(t.Context(), name)
		must(t, err)
		if members := groups[name].Members; len(members) > 0 {
			t.Errorf("the group of the %s consumer has %d members after its exit, want none", name, len(members))
		}
	}
}
