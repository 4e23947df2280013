package raftdump

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
)

// TestRulesAreDocumented compares Rules with the table in docs/internals/rules/raft.md, and checks that a transcript
// violates each rule.
func TestRulesAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../docs/internals/rules/raft.md")
	must(t, err)
	var documented []string
	for _, m := range regexp.MustCompile("(?m)^\\| `(raft-[a-z-]+)` \\|").FindAllStringSubmatch(string(page), -1) {
		documented = append(documented, m[1])
	}
	var broken strings.Builder
	names, err := filepath.Glob("testdata/transcripts/*")
	must(t, err)
	for _, name := range names {
		b, err := os.ReadFile(name)
		must(t, err)
		broken.Write(b)
	}
	for _, r := range Rules {
		if !slices.Contains(documented, r.String()) {
			t.Errorf("docs/internals/rules/raft.md does not explain %s", r)
		}
		if r != finding.RaftStart && !strings.Contains(broken.String(), ": "+r.String()+"\n") {
			t.Errorf("no transcript breaks %s", r)
		}
	}
	if len(documented) != len(Rules) {
		t.Errorf("docs/internals/rules/raft.md explains %d rules, there are %d", len(documented), len(Rules))
	}
}
