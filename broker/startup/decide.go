// Package startup decides whether a starting node serves. A node waits, exits or asks only on a sign that records or
// access are at risk. Decide is that rule, as one table. The node, `doctor` and the validation of a settings file
// gather the evidence that they can reach, and only act on the verdict.
//
// The signs are:
//
//   - A node, an archive or a file remembers a later state.
//   - The data directory was copied or restored, or is on another host.
//   - The settings protect less than those of the last start.
//   - A leader did not stop cleanly, and its only witness is silent.
//
// A silent store, a clean stop and a renamed directory are no signs.
package startup

import (
	"slices"
	"time"

	"chronik.dev/chronik/broker/config"
)

// StorePatience is how long a node waits for its store without a sign. The store may be starting too.
const StorePatience = 5 * time.Second

// Archive is the result of comparing a node with its archive.
type Archive int

// The results.
const (
	Agrees           Archive = iota // or there is nothing to compare
	Silent                          // the store fails, hangs or is empty
	Unconfigured                    // the cluster has an archive, but the node has no store
	Foreign                         // the data directory is empty, and the store has the archive of a cluster
	HasLaterLogs                    // it has records that a member of the ISR lacks on this node
	HasLaterMetadata                // it continues a later state of the whole cluster
)

// Evidence is what is known about a start. The zero value of a field is no sign.
type Evidence struct {
	// Drops are the safeguards that the settings drop without a consent.
	Drops []config.Drop
	// DeletesAtOnce means that the shorter retention among Drops would delete what the earlier one kept.
	DeletesAtOnce bool

	Directory Move
	// JoinsCopy means that the directory has no record of its place, and that of another node may be outdated.
	JoinsCopy bool
	// MovedVoters counts the voters for which Move.MayBeCopy holds.
	Voters, MovedVoters int

	Archive Archive
	Waited  time.Duration // for the store
	// IsClusterServing means that another node has finished its startup, and so has given out offsets already.
	IsClusterServing bool

	// HasLaterRaftState means that another node or a file remembers a longer Raft log of this node.
	HasLaterRaftState bool

	// These describe one replica that is elected after a restart.
	IsWitnessSilent bool // another member of the ISR is absent, and none has confirmed the log
	StoppedCleanly  bool // with this log, in this very directory
}

// Result is what a node does.
type Result int

// The results, from the mildest to the most severe.
const (
	Serve Result = iota
	Hold         // serve, with the backup or the deletions on hold
	Wait         // or exit, if only other settings can remove the sign
)

// Row names a row of the table.
type Row int

// The rows.
const (
	OpenAccess Row = iota
	UsedArchive
	LaterRaftState
	LaterArchive
	UnprovenCopy
	SlowStore
	LaterLogs
	SilentWitness
	Uncompared
	CopiedCluster
	DroppedBackup
	ShorterRetention
)

var table = []struct {
	row     Row
	result  Result
	applies func(*Evidence) bool
}{
	// The node exits.
	{OpenAccess, Wait, func(e *Evidence) bool { return e.drops(config.Authentication) || e.drops(config.Authorizer) }},
	// The node exits. Its volume is probably not mounted, and clients would find their topics gone.
	{UsedArchive, Wait, func(e *Evidence) bool { return e.Archive == Foreign }},
	// The node does not vote, until the others have elected a controller.
	{LaterRaftState, Wait, func(e *Evidence) bool { return e.HasLaterRaftState }},
	// The node would reuse offsets, so it waits for a recovery. Beside a serving node, that would protect nothing.
	{LaterArchive, Wait, func(e *Evidence) bool { return e.Archive == HasLaterMetadata && !e.IsClusterServing }},
	// Only the store can show whether the directory has gone back in time, so the node waits for it or for a consent.
	{UnprovenCopy, Wait, func(e *Evidence) bool {
		return e.isAloneWith(Silent) && (e.Directory.MayBeOutdated() || e.JoinsCopy)
	}},
	{SlowStore, Wait, func(e *Evidence) bool { return e.isAloneWith(Silent) && e.Waited < StorePatience }},
	// The node registers. Its replicas wait for a refill, and then for a witness or a consent.
	{LaterLogs, Wait, func(e *Evidence) bool { return e.Archive == HasLaterLogs }},
	// The replica waits for the witness or for a consent. A snapshot of a running node looks like a crash.
	{SilentWitness, Wait, func(e *Evidence) bool { return e.IsWitnessSilent && !e.StoppedCleanly }},

	// The backup continues when the store shows that the archive ends where the cluster has left it.
	{Uncompared, Hold, func(e *Evidence) bool { return e.isAloneWith(Silent) || e.isAloneWith(Unconfigured) }},
	// The archive may be that of a running original, so the backup waits for a take-over.
	{CopiedCluster, Hold, func(e *Evidence) bool { return e.MovedVoters > e.Voters/2 }},
	// Deletions wait for an operator. Without a store, retention would remove records that no backup has.
	{DroppedBackup, Hold, func(e *Evidence) bool { return e.drops(config.Backup) }},
	{ShorterRetention, Hold, func(e *Evidence) bool { return e.drops(config.Retention) && e.DeletesAtOnce }},
}

func (e *Evidence) drops(kind string) bool {
	return slices.ContainsFunc(e.Drops, func(d config.Drop) bool { return d.Kind == kind })
}

func (e *Evidence) isAloneWith(a Archive) bool { return e.Archive == a && !e.IsClusterServing }

// Verdict is the result of Decide.
type Verdict struct {
	Result Result // the most severe one of the rows that apply
	rows   uint
}

// Has reports whether a row applies.
func (v Verdict) Has(r Row) bool { return v.rows&(1<<r) != 0 }

// Decide looks the evidence up in the table.
func Decide(e Evidence) (v Verdict) {
	for _, r := range table {
		if r.applies(&e) {
			v.Result = max(v.Result, r.result)
			v.rows |= 1 << r.row
		}
	}
	return v
}
