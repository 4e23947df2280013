package main

import (
	"strings"
	"testing"
)

// TestUpgradeWithMirror opens a directory of metadata format 6. The node has mirrored the topics orders and payments,
// with three records each, and the group billing has moved to it and read orders. Then payments was promoted, the link
// was stopped, and the node was killed.
func TestUpgradeWithMirror(t *testing.T) {
	skipLongTest(t)
	dir := unzipFixture(t, "mirror/2026-12.zip", "data")
	verifyDataDir(t, dir)
	n := serveOn(t, dir, keepOffsetsForever)
	for _, step := range []struct{ line, want string }{
		{"cluster status", "the link is stopped"},
		{"produce payments four", "offsets 3-3"},
		{"mirror promote --force --yes", "promoted 1 topic (orders)"},
		{"produce orders four", "offsets 3-3"},
	} {
		if out := mustRunChronik(t, step.line+" --bootstrap "+n.kafka); !strings.Contains(out, step.want) {
			t.Errorf("%s does not print %q: %s", step.line, step.want, out)
		}
	}
	if got := mustRunChronik(t, "consume orders --until-end --group billing --bootstrap "+n.kafka); got != "four\n" {
		t.Errorf("group billing reads %q, want only the new record", got)
	}
	n.stop(t)
	verifyDataDir(t, dir)
}
