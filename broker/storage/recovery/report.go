package recovery

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"sort"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
)

// ReportVersion is the version of the report's JSON.
const ReportVersion = 1

// Status is the outcome of recovery for one partition.
type Status string

// The statuses of a partition.
const (
	// OK means that all acknowledged records are present.
	OK Status = "ok"
	// Repaired means that records that the WAL lost were recovered from the segment files.
	Repaired Status = "repaired"
	// Ambiguous means that records after the durable LSN were lost, and may have been acknowledged. The partition stays
	// online.
	Ambiguous Status = "undecided"
	// Offline means that acknowledged records are or may be lost. The partition stays offline until it is repaired.
	Offline Status = "stopped"
	// Adopted means that a repair reconstructed the state from the files, and found no sign of a loss.
	Adopted Status = "adopted"
	// LossAccepted means that the partition continues without lost records, under the policy AcceptLoss.
	LossAccepted Status = "released"
	// Dropped means that the partition is deleted. Its directory is removed after the next checkpoint.
	Dropped Status = "dropped"
)

// Report is what Boot or Check found. It is complete: anything that it does not mention was in order.
type Report struct {
	Version      int               `json:"version"`
	Directory    string            `json:"directory"`
	ReadOnly     bool              `json:"readOnly"`          // from Check: what Boot would do
	Bootstrapped bool              `json:"founded"`           // the directory is new, so there was nothing to recover
	Failure      string            `json:"refused,omitempty"` // why recovery failed; the other fields are then partial
	Started      int64             `json:"started"`           // wall clock, ms
	Seconds      float64           `json:"seconds"`
	Checkpoint   CheckpointInfo    `json:"checkpoint"`
	WAL          WALInfo           `json:"journal"`
	Findings     []WALFinding      `json:"findings"`
	Partitions   []PartitionReport `json:"partitions"`
	Moved        []Moved           `json:"quarantined"`
	Frames       int64             `json:"framesReplayed"`
	Bytes        int64             `json:"bytesReplayed"`
	// IsRolledBack means that the WAL of a single node is an older copy, and that no file has the later records.
	IsRolledBack bool `json:"-"`
	// Rejection is set by Check. It is the error with which Boot fails, or nil if Boot succeeds.
	Rejection error `json:"-"`
	// RestoredFS is set by Check. It is CheckOptions.FS with the torn blocks that Boot would restore from the WAL. A
	// tool must read the partition logs through it, or it takes the trace of a power failure for corruption.
	RestoredFS vfs.FS `json:"-"`
}

// newReport starts a report from a survey, which may be incomplete.
func newReport(s *Survey, now int64) *Report {
	r := &Report{
		Version: ReportVersion, Directory: s.dir, Started: now, Findings: []WALFinding{},
		Partitions: []PartitionReport{}, Moved: []Moved{},
	}
	ck := s.Checkpoint
	if s.File != nil {
		r.Checkpoint = CheckpointInfo{
			LSN: ck.LSN, Time: ck.Time, Partitions: len(ck.Partitions), Copies: s.File.DescribeCopies(),
		}
	}
	if inv := s.WAL; inv != nil {
		r.WAL = WALInfo{
			Segments: len(inv.Segments), Spares: len(inv.Spares), First: inv.First, Last: inv.Last,
			DurableLSN: inv.DurableLSN,
			Highest:    inv.Highest,
			Bytes:      inv.Bytes, Clean: inv.Clean, Manifest: inv.Manifest, Missing: inv.MissingTailFile(),
		}
		for i := range inv.Segments {
			r.WAL.IsSealed = inv.Segments[i].Sealed
			r.WAL.LastWrite = max(r.WAL.LastWrite, inv.Segments[i].LastTime)
		}
		for _, f := range inv.Findings {
			r.Findings = append(r.Findings, WALFinding{Damage: f})
		}
	}
	return r
}

// CheckpointInfo describes the checkpoint that recovery started from.
type CheckpointInfo struct {
	LSN        wal.LSN           `json:"lsn"`
	Time       int64             `json:"time"`
	Partitions int               `json:"partitions"`
	Copies     [2]statefile.Copy `json:"copies"`
}

// WALInfo describes the WAL as a whole.
type WALInfo struct {
	Segments   int     `json:"segments"`
	Spares     int     `json:"spares"`
	First      wal.LSN `json:"first"`
	Last       wal.LSN `json:"last"`
	DurableLSN wal.LSN `json:"floor"` // everything up to it is known to have been durable
	Highest    wal.LSN `json:"highest"`
	Bytes      int64   `json:"bytes"`
	Clean      bool    `json:"clean"`
	// Missing is the first of the newest segment files that are missing. A node does not start in that case.
	Missing string `json:"missing,omitempty"`

	Manifest [2]statefile.Copy `json:"manifest"`

	IsSealed  bool  `json:"-"` // the newest segment has a footer, which the node writes when it closes the WAL
	LastWrite int64 `json:"-"` // time of the newest write group, in ms; 0 if there is none
}

// PartitionReport describes the recovery of one partition. An intact partition with nothing to replay has none.
type PartitionReport struct {
	Topic      string           `json:"topic"`
	TopicID    string           `json:"topicId"`
	Partition  int32            `json:"partition"`
	Status     Status           `json:"status"`
	Code       finding.Code     `json:"-"` // why the status is Offline or Ambiguous
	File       string           `json:"-"` // the damaged file that took it offline, if known
	LogStart   int64            `json:"logStart"`
	End        int64            `json:"end"`
	Replayed   int64            `json:"replayed"` // frames
	Findings   []FileFinding    `json:"findings,omitempty"`
	Discarded  []DiscardedRange `json:"givenUp,omitempty"` // with the status Ambiguous or LossAccepted
	Reason     string           `json:"reason,omitempty"`
	ParkedFile string           `json:"held,omitempty"` // file in evidence/ with the parked frames
	Incident   string           `json:"incident,omitempty"`
	Next       string           `json:"next,omitempty"` // the command to run
}

// DiscardedRange is a range of offsets that recovery discarded, because they were lost or followed lost records.
type DiscardedRange struct {
	First   int64 `json:"first"`
	Last    int64 `json:"last"`    // -1: unknown
	Records int64 `json:"records"` // -1: unknown, perhaps none
}

// Moved describes an unknown file that was moved to quarantine/.
type Moved struct {
	From string `json:"from"`
	To   string `json:"to"`
	Why  string `json:"why"`
}

// Name returns "topic-partition".
func (p *PartitionReport) Name() string { return logstate.DirName(p.Topic, p.Partition) }

// Worst returns the most severe verdict on the WAL and the partitions, or finding.Notice if there is no problem.
func (r *Report) Worst() finding.Verdict {
	worst := finding.Notice
	for i := range r.Findings {
		worst = worst.MoreSevere(r.Findings[i].Verdict)
	}
	for i := range r.Partitions {
		switch r.Partitions[i].Status {
		case Offline:
			worst = worst.MoreSevere(finding.Corrupt)
		case Ambiguous:
			worst = worst.MoreSevere(finding.Ambiguous)
		}
	}
	return worst
}

// JSON renders the report.
func (r *Report) JSON() ([]byte, error) { return json.MarshalIndent(r, "", "  ") }

// sort orders partitions by name, so that two runs give the same report.
func (r *Report) sort() {
	slices.SortFunc(r.Partitions, func(a, b PartitionReport) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition),
			cmp.Compare(a.TopicID, b.TopicID))
	})
	sort.Slice(r.Moved, func(i, j int) bool { return r.Moved[i].From < r.Moved[j].From })
}

// IsRecoverable reports whether a startup repairs all problems in the WAL without loss. That requires that the newest
// segment exists, and that no partition, known or unknown, goes offline or may have lost records.
func (r *Report) IsRecoverable() bool {
	losesFrames := func(f WALFinding) bool {
		return f.Verdict == finding.Corrupt && (f.Code == finding.ManifestLost || r.hidesFrames(&f))
	}
	isOffline := func(p PartitionReport) bool { return p.Status == Offline }
	if slices.ContainsFunc(r.Findings, losesFrames) || slices.ContainsFunc(r.Partitions, isOffline) {
		return false
	}
	return r.WAL.Missing == "" && len(r.UndecidedLosses()) == 0
}

// UndecidedLosses describes each place at which a startup continues without frames or records that may have been
// acknowledged.
func (r *Report) UndecidedLosses() (places []string) {
	for i := range r.Findings {
		f := &r.Findings[i]
		if f.Verdict == finding.Ambiguous && (len(f.Frames) > 0 || r.hidesFrames(f)) {
			places = append(places, fmt.Sprintf("%s byte %d: %s", f.File, f.Offset, f.Reason))
		}
	}
	for i := range r.Partitions {
		if p := &r.Partitions[i]; p.Status == Ambiguous {
			places = append(places, p.Name()+": "+p.Reason)
		}
	}
	return places
}

// hidesFrames reports whether the damage may have held unidentified frames that the checkpoint does not cover.
func (r *Report) hidesFrames(f *WALFinding) bool {
	return f.Incomplete && f.MayReachBeyond(r.Checkpoint.LSN)
}
