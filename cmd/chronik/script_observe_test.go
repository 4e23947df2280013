package main

import (
	"io"
	"regexp"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
)

var adminListenerLine = regexp.MustCompile(`(?m)^chronik\.admin\.listener=(\S+)$`)

// cmdObserve waits until a path of the admin endpoint matches a regular expression, on the node of `start` or on any
// running member. Negated, it checks once that the path matches on none of them.
func cmdObserve(ts *testscript.TestScript, neg bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: observe PATH REGEXP")
	}
	cmdAwait(ts, false, nil)
	addresses := strings.Fields(ts.Getenv("ADMIN"))
	for file := range membersOf(ts) {
		addresses = append(addresses, adminListenerLine.FindStringSubmatch(ts.ReadFile(file))[1])
	}
	pattern := regexp.MustCompile("(?m)" + args[1])
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		var bodies strings.Builder
		for _, address := range addresses {
			resp, err := adminClient().Get("http://" + address + args[0])
			ts.Check(err)
			_, err = io.Copy(&bodies, resp.Body)
			ts.Check(err)
			ts.Check(resp.Body.Close())
		}
		matches := pattern.MatchString(bodies.String())
		if matches != neg {
			return
		}
		if neg || time.Since(began) > clientTimeout {
			ts.Fatalf("match of %q in %s is %v:\n%s", args[1], args[0], matches, &bodies)
		}
	}
}
