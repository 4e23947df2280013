package raftdump

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"slices"

	"chronik.dev/chronik/broker/cluster/raftlog"
)

// ErrDifferentClusters means that the compared directories do not belong to the same cluster.
var ErrDifferentClusters = errors.New("not members of the same cluster")

// UnknownSuspect is the value of Divergence.Suspect if the comparison cannot tell which member is wrong.
const UnknownSuspect = "unknown"

// damagedEntry is the element of Divergence.Values for a member whose entry is damaged.
const damagedEntry = "damaged"

// ComparedMember describes one member in a Comparison.
type ComparedMember struct {
	Path     string `json:"path"`
	Node     int32  `json:"node"`
	Member   string `json:"member"` // Raft member ID in hexadecimal
	Term     uint64 `json:"term"`
	Commit   uint64 `json:"commit"` // the highest commit index on its disk
	First    uint64 `json:"first"`  // index of the first log entry, or 0 if there is none
	Last     uint64 `json:"last"`
	Snapshot uint64 `json:"snapshot"` // index of the newest snapshot
	Epoch    uint32 `json:"recovery_epoch"`

	dir *Dir
}

// Divergence is the first disagreement between members that Raft does not allow.
type Divergence struct {
	Kind        string   `json:"what"`    // "recovery epoch", "entry" or "metadata"
	Index       uint64   `json:"index"`   // 0 if the recovery epochs differ
	Values      []string `json:"has"`     // one per element of Members; empty if it has nothing there
	Suspect     string   `json:"suspect"` // path of the member that is wrong, or UnknownSuspect
	Explanation string   `json:"why"`
}

// Comparison is the result of Compare.
type Comparison struct {
	Members    []ComparedMember `json:"members"`
	Entries    uint64           `json:"entries"` // number of indexes that at least two members have intact
	State      uint64           `json:"state"`   // index at which the metadata was compared, or 0
	Divergence *Divergence      `json:"divergence"`
	Notes      []string         `json:"notes"`           // harmless differences, such as uncommitted entries
	Kafka      bool             `json:"kafka,omitempty"` // the members are nodes of Apache Kafka
	// Unchecked says what could not be compared.
	Unchecked []string `json:"unchecked,omitempty"`
	// FirstDamaged is the first committed index that is damaged on every member that has it, or 0.
	FirstDamaged uint64 `json:"first_damaged,omitempty"`
}

// IsEmpty reports whether the members have neither an entry nor metadata that could be compared.
func (c *Comparison) IsEmpty() bool { return c.Divergence == nil && c.Entries == 0 && c.State == 0 }

// comparer holds the state of one call of Compare.
type comparer struct {
	*Comparison
	states []*raftState
	logs   []map[uint64]*raftlog.LogEntry
	// superseded marks the members whose entries, from the current index onward, were never committed and will be
	// overwritten by the leader.
	superseded []bool
	// diverged marks the members that have stopped themselves because their leader lacked a committed entry.
	diverged []bool
}

// Compare checks the logs, snapshots and metadata of several members against each other. The logs may have different
// endings, provided that the differing entries were never committed.
func Compare(dirs []*Dir) (*Comparison, error) {
	c := &comparer{Comparison: &Comparison{Notes: []string{}}, superseded: make([]bool, len(dirs))}
	cluster := ""
	for _, d := range dirs {
		s, err := d.read(true)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", d.Path, err)
		}
		id, known := d.readIdentity()
		if known && cluster != "" && id.ClusterID != cluster {
			return nil, fmt.Errorf("%w: %s belongs to cluster %s, and others belong to cluster %s",
				ErrDifferentClusters,
				d.Path, id.ClusterID, cluster)
		}
		m := ComparedMember{Path: d.Path, Node: -1, Commit: s.Commit, Last: s.Last}
		if known {
			cluster, m.Node, m.Member, m.Path = id.ClusterID, id.NodeID, fmt.Sprintf("%x", id.MemberID), d.Root
		}
		if s.CurrentCopy >= 0 {
			m.Term = s.HardState[s.CurrentCopy].Term
		}
		if s.Newest != nil {
			m.Snapshot = s.Newest.Index
			if meta, err := restoreSnapshot(s.Newest); err == nil && meta.Image().Recovery != nil {
				m.Epoch = meta.Image().Recovery.Epoch
			}
		}
		diverged, err := d.HasDiverged()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", d.Path, err)
		}
		c.diverged = append(c.diverged, diverged)
		log := map[uint64]*raftlog.LogEntry{}
		for _, e := range s.currentEntries() {
			log[e.Index] = e
			if m.First == 0 {
				m.First = e.Index
			}
		}
		m.dir = d
		c.Members = append(c.Members, m)
		c.states = append(c.states, s)
		c.logs = append(c.logs, log)
	}
	c.compareEpochs()
	if c.Divergence == nil {
		c.compareEntries()
	}
	if c.Divergence == nil {
		c.compareMetadata()
	}
	for _, d := range dirs {
		if err := d.checkNotStarted(); err != nil {
			return c.Comparison, fmt.Errorf("%s: %w", d.Path, err)
		}
	}
	return c.Comparison, nil
}

// compareEpochs reports a member with an older recovery epoch. Its state predates the recovery and cannot be compared
// with that of the others.
func (c *comparer) compareEpochs() {
	oldest, newest := 0, 0
	has := make([]string, len(c.Members))
	for i, m := range c.Members {
		has[i] = fmt.Sprintf("epoch %d", m.Epoch)
		if m.Epoch < c.Members[oldest].Epoch {
			oldest = i
		}
		if m.Epoch > c.Members[newest].Epoch {
			newest = i
		}
	}
	if oldest != newest {
		c.Divergence = &Divergence{Kind: "recovery epoch", Values: has, Suspect: c.Members[oldest].Path,
			Explanation: fmt.Sprintf(
				"the cluster was recovered without it, or the recovery plan has not been applied to it "+
					"yet: %s is newer", c.Members[newest].Path)}
	}
}

// compareEntries compares the log entries index by index.
func (c *comparer) compareEntries() {
	first, last := uint64(0), uint64(0)
	for _, m := range c.Members {
		if m.First > 0 && (first == 0 || m.First < first) {
			first = m.First
		}
		last = max(last, m.Last)
	}
	for index := max(first, 1); index <= last && c.Divergence == nil; index++ {
		has, count := c.describeEntriesAt(index)
		if count > 1 {
			c.Entries++
		}
		if allEqual(has) {
			c.noteDamage(index, has)
			continue
		}
		// A member may differ legitimately if its entry is uncommitted, comes from a term that no other member has at
		// this index, and another member has committed the index. The leader will overwrite that entry and all later
		// ones.
		for i, text := range has {
			if e := c.logs[i][index]; text != "" && index > c.Members[i].Commit &&
				c.countWithTerm(index, e.Term) == 1 && c.isCommitted(index) {
				c.superseded[i], has[i] = true, ""
				c.Notes = append(c.Notes,
					fmt.Sprintf("%s has uncommitted entries from index %d onward; the active controller will "+
						"replace them",
						c.Members[i].Path, index))
			}
		}
		if !allEqual(has) && (c.isCommitted(index) || c.sharesTerm(index)) {
			c.Divergence = &Divergence{Kind: "entry", Index: index, Values: has}
			c.chooseSuspect("a committed entry must be the same on every member")
		} else if !allEqual(has) {
			c.Notes = append(c.Notes, fmt.Sprintf("the logs differ from index %d onward, and no member knows these "+
				"entries to be committed: the next active controller decides", index))
			return
		}
	}
}

// noteDamage records an index at which the members agree only in that their entries are damaged.
func (c *comparer) noteDamage(index uint64, has []string) {
	i := slices.Index(has, damagedEntry)
	if i < 0 || c.FirstDamaged > 0 || !c.isCommitted(index) {
		return
	}
	c.FirstDamaged = index
	c.Unchecked = append(c.Unchecked, fmt.Sprintf("the entry at index %d, which is damaged on every member that has "+
		"it; see %s", index, c.Members[i].dir.command("raft verify")))
}

// describeEntriesAt returns a description of each member's entry at an index, or "" if it has none, and the number of
// members that have an intact one.
func (c *comparer) describeEntriesAt(index uint64) (has []string, count int) {
	has = make([]string, len(c.Members))
	for i := range c.Members {
		e := c.logs[i][index]
		switch {
		case e == nil || c.superseded[i]:
			continue
		case !e.IsLive():
			has[i] = damagedEntry
			continue
		default:
			has[i] = fmt.Sprintf("term %d, %s, %d bytes, SHA-256 %x", e.Term, entryType(e), len(e.Data),
				sha256.Sum256(e.Data))
		}
		count++
	}
	return has, count
}

// isCommitted reports whether any member knows the index to be committed.
func (c *comparer) isCommitted(index uint64) bool {
	for i, m := range c.Members {
		if !c.superseded[i] && m.Commit >= index {
			return true
		}
	}
	return false
}

// countWithTerm returns the number of members whose entry at the index has the given term.
func (c *comparer) countWithTerm(index, term uint64) (n int) {
	for _, log := range c.logs {
		if e := log[index]; e != nil && e.Term == term {
			n++
		}
	}
	return n
}

// sharesTerm reports whether at least two members have entries with the same term at an index. Such entries must be
// equal, because a leader writes only one entry per index.
func (c *comparer) sharesTerm(index uint64) bool {
	for _, log := range c.logs {
		if e := log[index]; e != nil && c.countWithTerm(index, e.Term) > 1 {
			return true
		}
	}
	return false
}

// compareMetadata compares the metadata at the highest index that all members know to be committed.
func (c *comparer) compareMetadata() {
	at := uint64(math.MaxUint64)
	for _, m := range c.Members {
		if m.Commit > 0 {
			at = min(at, m.Commit)
		}
	}
	has := make([]string, len(c.Members))
	compared := 0
	for i, s := range c.states {
		if c.Members[i].Commit == 0 {
			c.Notes = append(c.Notes, c.Members[i].Path+" has no metadata yet")
			continue
		}
		hash, ok := s.intactLog(0).hashAt(at)
		if !ok {
			c.Unchecked = append(c.Unchecked,
				fmt.Sprintf("the metadata of %s at index %d, which cannot be recomputed from its snapshots and log",
					c.Members[i].Path, at))
			continue
		}
		has[i] = "hash " + hash
		compared++
	}
	if compared < 2 {
		return
	}
	c.State = at
	if !allEqual(has) {
		c.Divergence = &Divergence{Kind: "metadata", Index: at, Values: has}
		c.chooseSuspect("the entries agree, so a snapshot before this index differs")
	}
}

// allEqual reports whether all non-empty values are equal.
func allEqual(has []string) bool {
	value := ""
	for _, text := range has {
		if text != "" && value != "" && text != value {
			return false
		}
		value = max(value, text)
	}
	return true
}

// chooseSuspect sets the suspect of the divergence: a member whose entry is damaged, or the only member that disagrees
// with two or more others, unless those have lost its entry.
func (c *comparer) chooseSuspect(why string) {
	d := c.Divergence
	d.Suspect, d.Explanation = UnknownSuspect, why
	votes, total := map[string]int{}, 0
	for i, text := range d.Values {
		if text == damagedEntry {
			d.Suspect = c.Members[i].Path
			d.Explanation = fmt.Sprintf("its entry is damaged; see %s", c.Members[i].dir.command("raft verify"))
			return
		}
		if text != "" {
			votes[text]++
			total++
		}
	}
	if intact := c.findOverruled(); intact >= 0 {
		d.Explanation = fmt.Sprintf("%s is intact: the members that differ from it have elected an active controller "+
			"without metadata that it had committed, so at least one of them was restored from an earlier "+
			"state; see %s",
			c.Members[intact].Path, c.Members[intact].dir.command("doctor"))
		return
	}
	for i, text := range d.Values {
		if len(votes) == 2 && total > 2 && votes[text] == 1 {
			d.Suspect = c.Members[i].Path
		}
	}
}

// findOverruled returns a member whose committed state at the divergence a later leader has replaced, or -1.
func (c *comparer) findOverruled() int {
	d := c.Divergence
	for i, text := range d.Values {
		if text == "" {
			continue
		}
		// The terms show nothing if the other members have used a forgotten term again. The member itself has noticed.
		if c.diverged[i] {
			return i
		}
		own := c.logs[i][d.Index]
		if own == nil || c.Members[i].Commit < d.Index {
			continue
		}
		for j, log := range c.logs {
			if other := log[d.Index]; d.Values[j] != "" && other != nil && other.Term > own.Term {
				return i
			}
		}
	}
	return -1
}
