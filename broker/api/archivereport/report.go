// Package archivereport defines what a node reports about its cluster's archive. The admin endpoint and the
// DescribeLogDirs response both carry it as JSON, so its fields never change.
package archivereport

import (
	"fmt"

	"chronik.dev/chronik/internal/humanize"
)

// Report is the state of the archive as one node knows it.
type Report struct {
	URL     string `json:"url"`                // never contains a secret
	KeyFile string `json:"key_file,omitempty"` // its path on the node; empty if the archive is not encrypted

	// LagSeconds is the time since the cluster was last known to be in the state of the newest whole point.
	LagSeconds float64 `json:"lag_seconds"`
	Writer     int32   `json:"writer"` // the node that writes the manifests, or -1
	IsWriter   bool    `json:"is_writer"`
	Manifest   uint64  `json:"manifest"` // the number of the newest one, or 0

	// PendingBases is the number of partitions of which this node is uploading the whole log.
	PendingBases int `json:"pending_bases"`

	// Excluded is the number of topics whose records are not archived.
	Excluded int `json:"excluded_topics"`

	// Unfollowed says what a standby does not copy from its source, as far as this node knows.
	Unfollowed []Unfollowed `json:"unfollowed,omitempty"`

	// Catalog is nil until the node has read a manifest.
	Catalog *Catalog `json:"catalog"`

	Error   string `json:"error,omitempty"`   // the current failure of this node or of the writer
	Partial string `json:"partial,omitempty"` // names a partition that the newest point lacks
	Stopped string `json:"stopped,omitempty"` // why no manifest is written

	// Gaps counts how often records were allowed to be removed before they were archived. OpenGaps is the number of
	// partitions in which the archive has not caught up since.
	Gaps     uint64 `json:"gaps"`
	OpenGaps int    `json:"open_gaps"`

	Requests map[string]Usage `json:"requests"` // of this node since startup: put, get, list and delete

	// FullCheck is the state of the last `archive check` since the node became the writer. Other nodes leave it out.
	FullCheck CheckState `json:"full_check,omitempty"`
}

// CheckState is the state of a requested check of the whole archive.
type CheckState string

// The states of a check.
const (
	CheckNotRequested CheckState = "not-requested"
	CheckRunning      CheckState = "running"
	CheckFinished     CheckState = "finished" // Catalog.Damaged has its result
)

// Catalog describes the content of the archive.
type Catalog struct {
	// Manifest is the one that the other fields are from. A node reads a new manifest within a second.
	Manifest uint64 `json:"manifest"`

	Oldest      *Point `json:"oldest_point"` // nil if there is none
	Newest      *Point `json:"newest_point"`
	NewestWhole *Point `json:"newest_whole_point"`

	WindowMs int64 `json:"window_ms"`
	// RequestedWindowMs is the configured window. One that is shorter than WindowMs takes effect after a day.
	RequestedWindowMs int64 `json:"requested_window_ms"`
	Packs             int   `json:"packs"`
	Bytes             int64 `json:"bytes"`
	Damaged           int   `json:"damaged_objects"` // as found by the cluster's own checks

	// PointGaps counts the gaps in the window, and PointGapSeconds is their total length.
	PointGaps       int     `json:"point_gaps"`
	PointGapSeconds float64 `json:"point_gap_seconds"`
	// NewestGaps lists them, oldest first. A node reports only the newest ones.
	NewestGaps []PointGap `json:"newest_point_gaps,omitempty"`

	History *History `json:"history,omitempty"` // nil if no partition has one
}

// History sums up the records that clients can read from the archive.
type History struct {
	Partitions       int   `json:"partitions"`
	Bytes            int64 `json:"bytes"`
	ArchiveOnlyBytes int64 `json:"archive_only_bytes"` // the part of Bytes that has left the disks
}

// PointGap is a time in which the cluster changed, and of which the archive has no point. If the two points are not
// consecutive, it stands for several such times, with a few points between them.
type PointGap struct {
	From   int64  `json:"from"` // Unix milliseconds
	To     int64  `json:"to"`
	Before uint64 `json:"point_before"`
	After  uint64 `json:"point_after"`
}

// Point is a state of the cluster that can be restored.
type Point struct {
	Number     uint64 `json:"number"`
	Time       int64  `json:"time"`                            // Unix milliseconds
	Incomplete int    `json:"incomplete_partitions,omitempty"` // a point with any is partial
}

// Usage is the sum of the requests of one kind.
type Usage struct {
	Requests int64 `json:"requests"`
	Failures int64 `json:"failures"`
	Bytes    int64 `json:"bytes"`
}

// NewestWhole returns the newest whole point, or nil if the node knows none.
func (r *Report) NewestWhole() *Point {
	if r.Catalog == nil {
		return nil
	}
	return r.Catalog.NewestWhole
}

// Summary says in a few words whether the archive works, and how far it is behind.
func (r *Report) Summary() string {
	state := ""
	if r.Stopped != "" {
		state = "stopped, "
	} else if r.Error != "" {
		state = "failing, "
	} else if r.Partial != "" {
		return "partial, because " + r.Partial
	}
	if r.Catalog == nil && r.Manifest > 0 {
		return state + "not read yet"
	} else if r.NewestWhole() == nil {
		return state + "no whole point yet"
	}
	text := fmt.Sprintf("%s%s behind", state, humanize.Duration(r.LagSeconds))
	if r.Excluded > 0 {
		text += ", without " + humanize.Count(r.Excluded, "topic")
	}
	return text
}

// Better returns the report that describes the cluster better: that of the node which knows the newer manifest, or else
// the writer's. Either may be nil.
func Better(a, b *Report) *Report {
	if a == nil || (b != nil && (b.Manifest > a.Manifest || (b.Manifest == a.Manifest && b.IsWriter))) {
		return b
	}
	return a
}
