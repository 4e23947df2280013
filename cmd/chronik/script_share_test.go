package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/twmb/franz-go/pkg/kgo"
)

// cmdAcknowledge implements `acknowledge GROUP TOPIC ACTION...`. A new member of a share group acquires one record for
// each action, which is accept, release, reject or hold. The command prints OFFSET/DELIVERIES for each record. A member
// that holds a record stays in the group until the script ends.
func cmdAcknowledge(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) < 3 {
		ts.Fatalf("usage: acknowledge GROUP TOPIC ACTION...")
	}
	actions := args[2:]
	statuses := map[string]kgo.AckStatus{"accept": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject}
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	client, err := newClient(ts.Getenv("CHRONIKD_BOOTSTRAP"),
		kgo.ClientID("worker"), kgo.ShareGroup(args[0]), kgo.ConsumeTopics(args[1]),
		kgo.ShareMaxRecords(int32(len(actions))), kgo.ShareMaxRecordsStrict(), kgo.FetchMaxWait(50*time.Millisecond),
		kgo.MetadataMinAge(50*time.Millisecond), kgo.ConnIdleTimeout(10*time.Minute),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if err := results.Error(); err != nil {
				fail(err)
			}
		}))
	ts.Check(err)
	if slices.Contains(actions, "hold") {
		ts.Defer(client.Close)
	} else {
		defer client.Close()
	}
	var records []*kgo.Record
	for len(records) == 0 {
		fetches := client.PollFetches(ctx)
		ts.Check(fetches.Err())
		records = fetches.Records()
	}
	var acquired []string
	for i, r := range records {
		acquired = append(acquired, fmt.Sprintf("%d/%d", r.Offset, r.DeliveryCount()))
		r.Ack(statuses[actions[i]])
	}
	if len(records) < len(actions) {
		ts.Fatalf("the member acquired only %v", acquired)
	}
	_ = client.FlushAcks(ctx) // it fails only with the context
	ts.Check(context.Cause(ctx))
	fmt.Fprintln(ts.Stdout(), strings.Join(acquired, " "))
}
