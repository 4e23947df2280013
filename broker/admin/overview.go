package admin

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// States of a process.
const (
	Recovering = "recovering" // the data directory is being opened
	Serving    = "serving"
	Waiting    = "waiting" // the broker is open but not ready: it is starting or stopping
	Failed     = "failed"  // the process must be restarted
)

// Overview summarizes the state of a node.
type Overview struct {
	Time        int64            `json:"time"` // Unix milliseconds
	Version     string           `json:"version"`
	State       string           `json:"state"`
	Health      Health           `json:"health"`
	Diagnostics []Diagnostic     `json:"remarks"` // most severe first; the first is the verdict
	Startup     *StartupProgress `json:"boot,omitempty"`
	Node        *Snapshot        `json:"node,omitempty"` // nil while recovering
	Topics      int              `json:"topics"`
	Partitions  PartitionCount   `json:"partitions"`
	Groups      GroupCount       `json:"groups"`
	// seconds, at the rate of the last ten minutes; -1 if not predictable
	DiskFullIn float64 `json:"disk_full_seconds"`
	Process    Process `json:"process"`

	Certificates []Certificate `json:"certificates,omitempty"` // of the listeners
}

// PartitionCount counts partitions by state.
type PartitionCount struct {
	Online       int      `json:"online"`
	Offline      int      `json:"stopped"`
	OfflineNames []string `json:"which,omitempty"` // names of up to ten offline partitions
}

// GroupCount counts groups.
type GroupCount struct {
	States map[string]int `json:"states"`
	Total  int            `json:"total"`
	Lag    int64          `json:"lag"` // in records, over all groups
	// number of groups whose lag is unknown; Lag is only a lower bound unless it is 0
	Unknown int    `json:"lag_unknown_groups,omitempty"`
	Error   string `json:"error,omitempty"` // why the groups are unavailable
}

// Process holds the resource usage of the process. Unavailable values are -1.
type Process struct {
	ResidentBytes int64   `json:"resident_memory_bytes"`
	HeapBytes     int64   `json:"heap_bytes"` // Go heap, including garbage
	CPUSeconds    float64 `json:"cpu_seconds"`
	OpenFiles     int64   `json:"open_fds"`
	Goroutines    int64   `json:"goroutines"`
}

// StartupProgress is the progress of opening the data directory. The byte counts refer to the WAL.
type StartupProgress struct {
	Stage        string  `json:"stage"` // raft, survey, replay, open
	Done         int64   `json:"done_bytes"`
	Total        int64   `json:"total_bytes"`
	Seconds      float64 `json:"seconds"`       // since the process started
	StageSeconds float64 `json:"stage_seconds"` // since the stage began
	// over both passes: the WAL is read once to verify it, and once to replay it
	Percent    float64 `json:"percent"`
	ETASeconds float64 `json:"eta_seconds"` // -1 if unknown
}

// Estimate fills in Percent and ETASeconds from the other fields.
func (p *StartupProgress) Estimate() {
	share, left := 0.0, int64(0)
	if p.Total > 0 {
		share, left = float64(p.Done)/float64(p.Total), p.Total-p.Done
	}
	p.ETASeconds = -1
	switch p.Stage {
	case "survey":
		p.Percent, left = 50*share, left+p.Total
	case "replay":
		p.Percent = 50 + 50*share
	case "open":
		p.Percent = 100
		return
	default:
		return
	}
	if p.Done > 0 && p.StageSeconds > 0 {
		p.ETASeconds = float64(left) / (float64(p.Done) / p.StageSeconds)
	}
}

// Level is the severity of a diagnostic.
type Level string

// The levels, most severe first.
const (
	LevelCritical Level = "bad"  // data is or will soon be unavailable
	LevelWarning  Level = "warn" // needs attention today
	LevelInfo     Level = "note"
	LevelOK       Level = "ok"
)

// Diagnostic is a sentence about the node's state, with the command to run next if there is one.
type Diagnostic struct {
	Level Level          `json:"level"`
	Kind  condition.Kind `json:"kind,omitempty"` // set if the diagnostic stands for a condition
	Text  string         `json:"text"`
	Next  string         `json:"next,omitempty"`
}

// Thresholds for diagnostics.
const (
	lagThreshold      = 1000                   // lag at which a group that is not catching up causes a warning
	slowSyncThreshold = 100 * time.Millisecond // p99
	walFullThreshold  = 0.9
	openTxnThreshold  = 5 * time.Minute // for an open transaction; the usual transaction timeout is a minute
)

// diagnose returns the diagnostics for an overview, most severe first. There is always at least one, and each is a
// complete sentence.
func diagnose(o *Overview, groups []GroupRow, newest *Sample, command string) []Diagnostic {
	var all []Diagnostic
	report := func(l Level, next, format string, a ...any) {
		all = append(all, Diagnostic{Level: l, Text: fmt.Sprintf(format, a...), Next: next})
	}
	for _, r := range o.Health.Reasons {
		switch o.State {
		case Failed:
			report(LevelCritical, command, "The node has failed: %s.", strings.TrimSuffix(r, "."))
		case Waiting, Serving:
			report(LevelWarning, "", "%s.", capitalize(strings.TrimSuffix(r, ".")))
		}
	}
	if o.State == Failed && len(all) == 0 {
		report(LevelCritical, command, "The node has failed.")
	}
	if b := o.Startup; b != nil {
		report(LevelInfo, "", "%s", b.describe())
	}
	all = append(all, diagnoseConditions(o)...)
	if p := o.Partitions; p.Offline > 0 {
		verb := "are offline"
		if p.Offline == 1 {
			verb = "is offline"
		}
		report(LevelCritical, command, "%d of %d partitions %s because of damage: %s.", p.Offline, p.Offline+p.Online,
			verb,
			joinNames(p.OfflineNames, p.Offline))
	}
	if n := o.Node; n != nil {
		diagnoseCluster(o, report)
		diagnoseDisk(o, report)
		if n.WAL.MaxBytes > 0 && float64(n.WAL.LiveBytes) >= walFullThreshold*float64(n.WAL.MaxBytes) {
			report(LevelWarning, "",
				"The WAL is at %d %% of its size limit: producers are or will soon be blocked until the "+
					"next checkpoint.", 100*n.WAL.LiveBytes/n.WAL.MaxBytes)
		}
		if newest != nil && newest.SyncP99 >= slowSyncThreshold.Seconds() {
			report(LevelWarning, "", "The disk is slow: p99 fsync latency is %d ms.", int(newest.SyncP99*1000))
		}
		if open := time.Duration(n.Transactions.Oldest * float64(time.Second)); open >= openTxnThreshold {
			report(LevelWarning, "chronik txn list",
				"A transaction has been open for %s, and read_committed consumers cannot read past it.",
				formatDuration(open))
		}
		if n.ClockPause != "" {
			report(LevelWarning, "timedatectl status", "Time-based deletion is paused: %s; %s.", n.ClockPause,
				n.ClockNext)
		}
		for _, class := range slices.Sorted(maps.Keys(n.Incidents)) {
			count := n.Incidents[class]
			if class != "partition-stopped" || o.Partitions.Offline == 0 {
				report(LevelInfo, command, "Incidents of class %[2]s since startup: %[1]d.", count, class)
			}
		}
	}
	for i := range groups {
		g := &groups[i]
		if g.PastEnd > 0 {
			report(LevelWarning, "chronik group describe "+advice.Quote(g.Name),
				"Group %s has committed offsets past the "+
					"end of %s, because records were truncated: reset its offsets.", g.Name,
				humanize.Count(g.PastEnd, "partition"))
		}
		if g.Lag >= lagThreshold && (g.Trend == FallingBehind || (g.Trend == Stalled && g.Members > 0)) {
			report(LevelWarning, "chronik group describe "+advice.Quote(g.Name)+" --for 10s",
				"Group %s %s: its lag is %d records.", g.Name, g.Trend, g.Lag)
		}
	}
	rank := []Level{LevelCritical, LevelWarning, LevelInfo, LevelOK}
	slices.SortStableFunc(all, func(a, b Diagnostic) int {
		return slices.Index(rank, a.Level) - slices.Index(rank, b.Level)
	})
	if len(all) == 0 || (all[0].Level == LevelInfo && o.Startup == nil) {
		all = append([]Diagnostic{{Level: LevelOK, Text: o.healthyText()}}, all...)
	}
	return all
}

func diagnoseDisk(o *Overview, report func(Level, string, string, ...any)) {
	n := o.Node
	free := 1.0
	if n.DiskTotal > 0 && n.DiskFree >= 0 {
		free = float64(n.DiskFree) / float64(n.DiskTotal)
	}
	left := time.Duration(math.Min(o.DiskFullIn, 1e9) * float64(time.Second))
	next := "df -h " + advice.Quote(n.Directory)
	switch {
	case n.DiskFull:
		report(LevelCritical, next,
			"The disk is full, and produce requests are rejected: delete topics or records, or enlarge the disk.")
	case o.DiskFullIn >= 0 && left < time.Hour:
		report(LevelCritical, next, "The disk will be full in about %s at the current rate.", formatDuration(left))
	case free < 0.02:
		report(LevelCritical, next, "The disk is almost full: %.1f %% free.", 100*free)
	case o.DiskFullIn >= 0 && left < 24*time.Hour:
		report(LevelWarning, next, "The disk will be full in about %s at the current rate.", formatDuration(left))
	case free < 0.1:
		report(LevelWarning, next, "The disk is filling up: %.0f %% free.", 100*free)
	}
}

func (o *Overview) healthyText() string {
	switch {
	case o.Node != nil && o.Node.Cluster != nil && o.Partitions.Online > 0:
		return o.Node.Cluster.healthyText()
	case o.Partitions.Online == 0:
		return "Healthy and empty: there are no topics yet."
	case o.Partitions.Online == 1:
		return "Healthy: one partition serves clients; acknowledged records are on disk."
	}
	return fmt.Sprintf("Healthy: %d partitions serve clients; acknowledged records are on disk.", o.Partitions.Online)
}

func (p *StartupProgress) describe() string {
	switch p.Stage {
	case "survey", "replay":
		doing := "reading the WAL"
		if p.Stage == "replay" {
			doing = "replaying the WAL"
		}
		text := fmt.Sprintf("Recovering: %s, %.0f %% done", doing, p.Percent)
		if p.ETASeconds >= 0 {
			text += fmt.Sprintf(", about %s left",
				formatDuration(time.Duration(math.Ceil(p.ETASeconds)*float64(time.Second))))
		}
		return text + "."
	case "open":
		return "Recovering: the WAL has been replayed; opening the partitions."
	}
	return "Starting: opening the Raft log."
}

// formatDuration formats a duration for a sentence.
func formatDuration(d time.Duration) string {
	switch seconds := int(d.Seconds()); {
	case seconds < 60:
		return fmt.Sprintf("%d s", seconds)
	case seconds < 3600:
		return fmt.Sprintf("%d min", (seconds+30)/60)
	case seconds < 36*3600:
		return fmt.Sprintf("%d h %d min", seconds/3600, seconds%3600/60)
	default:
		return fmt.Sprintf("%d days", seconds/86400)
	}
}

func capitalize(s string) string {
	if s == "" {
		return s
	}
	return strings.ToUpper(s[:1]) + s[1:]
}

func joinNames(names []string, total int) string {
	text := strings.Join(names, ", ")
	if total > len(names) {
		text += fmt.Sprintf(" and %d more", total-len(names))
	}
	return text
}

// buildOverview collects an overview. src is nil until a node is attached.
func (s *Server) buildOverview(src Source) *Overview {
	o := &Overview{
		Time:         time.Now().UnixMilli(),
		Version:      s.version,
		State:        Recovering,
		Health:       s.health(),
		DiskFullIn:   -1,
		Process:      s.processStats(),
		Groups:       GroupCount{States: map[string]int{}},
		Certificates: s.certificates(),
	}
	if src == nil {
		boot := s.startupProgress()
		o.Startup = &boot
		o.Diagnostics = diagnose(o, nil, nil, "")
		return o
	}
	switch {
	case !o.Health.Live:
		o.State = Failed
	case o.Health.Ready:
		o.State = Serving
	default:
		o.State = Waiting
	}
	snap := src.Snapshot()
	o.Node = &snap
	parts := src.Partitions()
	o.Topics = len(topicsOf(parts))
	for i := range parts {
		if p := &parts[i]; p.OfflineReason == "" {
			o.Partitions.Online++
		} else if o.Partitions.Offline++; o.Partitions.Offline <= 10 {
			o.Partitions.OfflineNames = append(o.Partitions.OfflineNames, fmt.Sprintf("%s-%d", p.Topic, p.Partition))
		}
	}
	var rows []GroupRow
	if groups, err := src.Groups(); err != nil {
		o.Groups.Error = err.Error()
	} else {
		rows = s.groupRows(groups)
		for i := range rows {
			o.Groups.States[rows[i].State]++
			o.Groups.Total++
			o.Groups.Lag += rows[i].Lag
			o.Groups.Unknown += min(1, rows[i].Unknown)
		}
	}
	o.DiskFullIn = s.history.secondsToFull()
	var newest *Sample
	if recent := s.history.samplesSince(o.Time - 3*SampleInterval.Milliseconds()); len(recent) > 0 {
		newest = &recent[len(recent)-1]
	}
	o.Diagnostics = diagnose(o, rows, newest, "chronik doctor --live "+advice.Quote(snap.Directory))
	return o
}

// startupProgress returns the progress of startup, with its estimates filled in.
func (s *Server) startupProgress() StartupProgress {
	if s.process == nil {
		return StartupProgress{ETASeconds: -1}
	}
	b := s.process.StartupProgress()
	b.Estimate()
	return b
}

// processStats reads the resource usage from the same collectors that /metrics uses.
func (s *Server) processStats() Process {
	p := Process{ResidentBytes: -1, HeapBytes: -1, CPUSeconds: -1, OpenFiles: -1, Goroutines: -1}
	families, err := s.runtime.Gather()
	if err != nil {
		s.log.Warn("cannot read process metrics", "error", err)
	}
	for _, f := range families {
		m := f.GetMetric()[0]
		v := m.GetGauge().GetValue() + m.GetCounter().GetValue()
		switch f.GetName() {
		case "process_resident_memory_bytes":
			p.ResidentBytes = int64(v)
		case "go_memstats_heap_alloc_bytes":
			p.HeapBytes = int64(v)
		case "process_cpu_seconds_total":
			p.CPUSeconds = v
		case "process_open_fds":
			p.OpenFiles = int64(v)
		case "go_goroutines":
			p.Goroutines = int64(v)
		}
	}
	return p
}
