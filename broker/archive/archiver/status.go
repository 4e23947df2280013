package archiver

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"chronik.dev/chronik/broker/api/archivereport"
	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archiver/archiverpb"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/internal/advice"
)

const (
	disabled = "chronik.archive.enable is false for the cluster, so the records of no topic are archived"
)

var (
	enableOrEnd = fmt.Sprintf("run %s; to do without a backup, remove chronik.archive.url on every node",
		advice.Command("config set", "cluster", "chronik.archive.enable=true"))
)

// Status is the state of the archive, as one node knows it.
type Status struct {
	// Lag is the age of the oldest change that no whole point has. It is a few seconds even in an idle cluster, and
	// keeps growing while this node does not hear from the writer.
	Lag      time.Duration
	Head     uint64 // the number of the newest manifest; 0 if there is none
	Writer   int32  // the node that last began to write manifests; -1 if none has
	IsWriter bool   // this node is the active controller
	// Summary is as of the newest manifest that this node has read. It is the zero value until then.
	archive.Summary
	SummaryHead uint64 // the number of that manifest
	// Error is the current failure of this node or of the writer, and ErrorAge how long it has lasted. Error is empty
	// once the operation succeeds again.
	Error    string
	ErrorAge time.Duration
	// Partial names a partition that the newest point lacks. The backup of the others continues.
	Partial    string
	PartialAge time.Duration
	// Stopped says why no manifest is written until an operator acts, and Next what to do. Both are empty otherwise.
	Stopped, Next string
	// Gaps counts how often retention and compaction were allowed to pass the archive. OpenGaps is the number of
	// partitions in which the archive has not caught up since.
	Gaps     uint64
	OpenGaps int
	// PendingBases is the number of bases that this node is uploading.
	PendingBases int
	Excluded     int             // the number of visible topics whose records are not archived
	Requests     *store.Counters // of this node, since startup
	// FullCheck is empty unless this node is the writer.
	FullCheck archivereport.CheckState
}

// Status returns the state of the archive. It makes no request.
func (a *Archiver) Status() Status {
	image := a.Image()
	s := Status{
		Writer: image.Archive.WriterNode, Gaps: image.Archive.GapCount, OpenGaps: len(image.Archive.Gaps),
		Requests: &a.requests, IsWriter: a.writer.Load() != nil,
	}
	s.Head, _, _ = archive.ParseManifestName(image.Archive.Head)
	a.heads.view(func(head, _ *archive.Catalog) { s.Summary, s.SummaryHead = head.Summary(), head.Number() })
	if w := a.writer.Load(); w != nil {
		s.FullCheck = w.check.state(s.SummaryHead)
	}
	if bases := a.bases.Load(); bases != nil {
		s.PendingBases = len(*bases)
	}
	var sincePoint time.Duration
	if s.NewestWhole.Number > 0 {
		sincePoint = a.Now().Sub(s.NewestWhole.Time)
	}
	a.health.fill(&s, sincePoint)
	archived := 0
	for _, t := range image.Topics {
		switch {
		case t.Internal || !isPartOfPoints(t):
		case a.isArchived(t):
			archived++
		default:
			s.Excluded++
		}
	}
	if s.Stopped == "" && archived == 0 && !a.Config().Topic(nil).Archive {
		s.Stopped, s.Next = disabled, enableOrEnd
	}
	return s
}

// Conditions returns the problems of the archive.
func (a *Archiver) Conditions() []condition.Condition {
	all := a.ListFailures()
	if damage := a.Status().Damage; len(damage) > 0 {
		all = append(all, condition.New(condition.ArchiveDamaged, condition.ClusterWide, len(damage),
			condition.ArchiveStatusStep, "the archive has missing or corrupt objects: %s", damage[0].Reason))
	}
	if w := a.writer.Load(); w != nil {
		if c := w.undeleted.Load(); c != nil {
			all = append(all, *c)
		}
	}
	return all
}

// ListFailures returns the problems that keep new records from the archive.
func (a *Archiver) ListFailures() (all []condition.Condition) {
	s := a.Status()
	add := func(kind condition.Kind, node int32, text string, next advice.Step) {
		all = append(all, condition.New(kind, node, 1, next, "%s", text))
	}
	switch limit := 2 * a.Timing.Upload; {
	case a.Image().Restore != nil:
	case s.Stopped != "":
		add(condition.ArchiveStopped, condition.ClusterWide, "no backup is written: "+s.Stopped, advice.Text(s.Next))
	case s.Error != "" && (s.ErrorAge >= 2*a.Timing.Manifest || s.Lag > limit):
		add(condition.ArchiveFailing, a.NodeID, "the backup is failing: "+s.Error, condition.ArchiveStatusStep)
	case s.Partial != "" && (s.PartialAge >= 2*a.Timing.Manifest || s.Lag > limit):
		add(condition.ArchiveFailing, condition.ClusterWide,
			"the backup continues, but may lack the newest records of some partitions: "+s.Partial,
			condition.ArchiveStatusStep)
	case s.Lag > limit:
		add(condition.ArchiveFailing, condition.ClusterWide,
			fmt.Sprintf("the backup is more than %v behind the cluster", limit), condition.ArchiveStatusStep)
	}
	return all
}

// activity is something that can fail by itself. They are listed in the order in which their errors are shown.
type activity int

const (
	reading activity = iota
	uploading
	// The remaining ones are the writer's. Other nodes know only the first error among them, as that of writing.
	writing
	takingPoints
	maintaining
	activities
)

// health collects the errors and the lag.
type health struct {
	logger *slog.Logger

	mu        sync.Mutex
	isWriter  bool
	failures  [activities]failure
	partial   failure // see Status.Partial
	started   time.Time
	currentAt time.Time // when the cluster was last known to be in the state of the newest whole point; may be zero
}

type failure struct {
	err           error
	since, logged time.Time
}

func (h *health) init(logger *slog.Logger) { h.logger, h.started = logger, time.Now() }

// setWriting begins or ends the role of the writer.
func (h *health) setWriting(isWriter bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isWriter = isWriter
	clear(h.failures[takingPoints:])
	h.partial = failure{}
}

// setPartial records which partition the newest point lacks, or "".
func (h *health) setPartial(missing string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if missing != "" && h.partial.err == nil {
		h.logger.Warn("the backup continues, but its points are partial", "cause", missing)
	}
	h.partial.set(newError(missing))
}

// newError returns nil for an empty text.
func newError(text string) error {
	if text == "" {
		return nil
	}
	return errors.New(text)
}

// record records the result of an activity. It logs a lasting failure once a minute.
func (h *health) record(what activity, err error) {
	h.mu.Lock()
	previous := h.failures[what]
	h.failures[what].set(err)
	isDue := err != nil && time.Since(previous.logged) >= time.Minute && !errors.Is(err, errNotWriter)
	if isDue {
		h.failures[what].logged = time.Now()
	}
	h.mu.Unlock()
	task := [...]string{"read the head", "upload", "write manifests", "take points", "merge, prune and check"}[what]
	if stop, ok := errors.AsType[*StopError](err); ok && isDue {
		h.logger.Error("archiving has stopped", "cause", stop.Reason, "next", stop.Next)
	} else if isDue {
		h.logger.Warn("archiving is failing; retrying", "task", task, "error", err)
	} else if err == nil && !previous.logged.IsZero() {
		h.logger.Info("archiving works again", "task", task)
	}
}

func (f *failure) set(err error) {
	switch {
	case err == nil:
		*f = failure{}
	case f.err == nil:
		*f = failure{err: err, since: time.Now()}
	default:
		f.err = err
	}
}

func (h *health) setCurrent(at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if at.After(h.currentAt) {
		h.currentAt = at
	}
}

// current returns when the cluster was last known to be in the state of the newest whole point, or the zero time.
func (h *health) current() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.currentAt
}

// writerStatus returns what the writer tells the other nodes.
func (h *health) writerStatus() *archiverpb.WriterStatus {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &archiverpb.WriterStatus{LagMs: -1}
	if !h.currentAt.IsZero() {
		s.LagMs = time.Since(h.currentAt).Milliseconds()
	}
	if h.partial.err != nil {
		s.Partial = h.partial.err.Error()
	}
	err := cmp.Or(h.failures[writing].err, h.failures[takingPoints].err, h.failures[maintaining].err)
	if stop, ok := errors.AsType[*StopError](err); ok {
		s.Stopped, s.Next = stop.Reason, stop.Next
	} else if err != nil {
		s.Error = err.Error()
	}
	return s
}

func (h *health) observeWriter(s *archiverpb.WriterStatus) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isWriter || s == nil {
		return
	}
	if s.LagMs >= 0 {
		h.currentAt = time.Now().Add(-time.Duration(s.LagMs) * time.Millisecond)
	}
	err := newError(s.Error)
	if s.Stopped != "" {
		err = &StopError{Reason: s.Stopped, Next: s.Next}
	}
	h.failures[writing].set(err)
	h.partial.set(newError(s.Partial))
}

// fill sets the lag and the errors. sincePoint is the age of the newest whole point, or 0 if none is known.
func (h *health) fill(s *Status, sincePoint time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.Lag = time.Since(h.currentAt)
	if h.currentAt.IsZero() {
		s.Lag = max(time.Since(h.started), sincePoint)
	}
	if h.partial.err != nil {
		s.Partial = h.partial.err.Error()
		s.PartialAge = time.Since(h.partial.since)
	}
	for _, f := range h.failures {
		if stop, ok := errors.AsType[*StopError](f.err); ok {
			s.Stopped, s.Next = stop.Reason, stop.Next
		} else if f.err != nil && s.Error == "" {
			s.Error, s.ErrorAge = f.err.Error(), time.Since(f.since)
		}
	}
}
