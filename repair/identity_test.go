package repair

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/raftdump"
)

// listFiles returns the files of the data directory whose relative names begin with one of the prefixes.
func listFiles(m *vfstest.Mem, prefixes ...string) []string {
	return slices.DeleteFunc(m.Files(), func(name string) bool {
		return !slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, root+"/"+p) })
	})
}

// TestIdentityWithUnusableFiles destroys the identity together with other files, and leaves their directories. The
// records of the WAL must survive whether those files are missing, empty or overwritten.
func TestIdentityWithUnusableFiles(t *testing.T) {
	garbage := bytes.Repeat([]byte("x"), 8192)
	damages := map[string]func(m *vfstest.Mem, name string) error{
		"missing":     (*vfstest.Mem).Remove,
		"empty":       func(m *vfstest.Mem, name string) error { return m.SetBytes(name, nil) },
		"overwritten": func(m *vfstest.Mem, name string) error { return m.SetBytes(name, garbage) },
	}
	stateFiles := []string{"wal/manifest", "wal/checkpoint", "raft/manifest", "raft/hardstate"}
	parts := map[string]struct {
		prefixes     []string
		keepsCluster bool
	}{
		"Raft files":           {prefixes: []string{"raft/"}},
		"Raft log":             {prefixes: []string{"raft/0", "raft/snap"}},
		"Raft and state files": {prefixes: append([]string{"raft/"}, stateFiles...)},
		"state files":          {prefixes: stateFiles, keepsCluster: true},
	}
	intact, all := histories["killed"](t)
	for part, c := range parts {
		for kind, damage := range damages {
			t.Run(part+"/"+kind, func(t *testing.T) {
				m := intact.Kill()
				for _, name := range slices.Concat(listFiles(m, "identity."), listFiles(m, c.prefixes...)) {
					must(t, damage(m, name))
				}
				if got := raftdump.HasState(m, root); got != c.keepsCluster {
					t.Errorf("after the damage, raftdump.HasState returns %t, want %t", got, c.keepsCluster)
				}
				p, n := repairAndStart(t, m, PlanRepair)
				defer n.Stop()
				if !c.keepsCluster && p.LossTotal != finding.LossUnknown {
					t.Errorf("the plan without metadata has the loss %d, want an unknown one", p.LossTotal)
				}
				for number, want := range all {
					if got := n.read("t", number); !slices.Equal(got, want) {
						t.Errorf("after the repair, t-%d has %d records, want all %d", number, len(got), len(want))
					}
				}
			})
		}
	}
}
