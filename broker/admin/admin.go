// Package admin implements the node's admin endpoint: an HTTP listener, on loopback by default, that serves /metrics
// for Prometheus, /healthz and /readyz for supervisors, and JSON under /admin/v1/ for `chronik top` and scripts.
// docs/reference/admin.md lists the paths.
//
// The listener opens before recovery begins, so a node that needs a minute to read its WAL reports its progress instead
// of refusing connections. ProcessInfo provides the data that is available from the start. Server.SetIdentity adds the
// Source once the broker is open.
//
// /metrics and the JSON are built from the same Snapshot, so they agree. The package keeps little state: ten minutes of
// samples, a few counter baselines for rates, the timeline of problems, and the newest log events. Lists are filtered,
// sorted and paged on the server.
//
// If a token is configured, every path except /healthz and /readyz requires it. Without a token there is no
// authentication, and only the profiles are restricted to the local host.
//
// Only the path that applies a recovery changes anything, and it needs a further credential; see serveApply.
//
// No path waits for the WAL. /readyz returns 200 exactly while the node serves requests, and
// lists anything that it cannot serve, and its conditions. Otherwise it returns 503 with one reason per line.
// /readyz?strict also returns 503 while a rolling update must not proceed to the next node.
package admin

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/net/netutil"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/security/audit"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/connlimit"
	"chronik.dev/chronik/internal/tick"
)

// Limits of the listener, which is sized for operators and monitoring.
const (
	headerTimeout  = 10 * time.Second
	writeTimeout   = 60 * time.Second
	idleTimeout    = 2 * time.Minute
	maxHeaderBytes = 64 << 10
	maxConnections = 256 // further connections wait to be accepted
)

// Source provides the data of a running node. Its methods must be safe for concurrent use and return copies.
type Source interface {
	// Health reports whether the node is live and ready.
	Health() stats.Health
	// Snapshot returns the node's statistics.
	Snapshot() stats.Snapshot
	// Partitions returns every partition on this node, sorted by topic and partition.
	Partitions() []stats.Partition
	// Groups returns the consumer groups that this node coordinates, with members and offsets, sorted by name. It
	// returns an error while they are loading.
	Groups() ([]adminv1.Group, error)
	// Report returns the report of startup recovery.
	Report() *recovery.Report
}

// ProcessInfo provides the data that is available even before the broker is open. Its methods must be safe for
// concurrent use.
type ProcessInfo interface {
	// StartupProgress returns the progress of opening the data directory. The caller fills in Percent and ETASeconds.
	StartupProgress() adminv1.StartupProgress
	// Incidents returns at most limit of the newest entries of the incident log, the newest last.
	Incidents(limit int) (adminv1.IncidentLog, error)
	// Certificates returns the listeners' certificates, sorted by listener name.
	Certificates() []adminv1.Certificate
}

// Options configures a Server.
type Options struct {
	Version string // version of the binary, for chronik_build_info
	Logger  *slog.Logger
	Process ProcessInfo // if nil, there is no startup progress and no incident log
	Events  *Events     // may be nil

	TLS   *tls.Config // nil for plain HTTP
	Token *Token      // nil if none is required
	// Callers applies if there is no Token. If it is nil too, every request is admitted.
	Callers *Callers

	Recovery    Recovery     // may be nil
	RecoveryKey *RecoveryKey // required with Recovery
	// AuditEarly writes an event while no audit log is set. It may be nil.
	AuditEarly func(audit.Event)
}

// Server is the admin endpoint.
type Server struct {
	http    *http.Server
	source  atomic.Pointer[Source]
	version string
	log     *slog.Logger
	process ProcessInfo
	events  *Events
	runtime *prometheus.Registry // Go runtime and process metrics
	tls     *tls.Config
	token   *Token
	callers *Callers
	audit   atomic.Pointer[audit.Log]

	recovery    Recovery
	recoveryKey *RecoveryKey
	auditEarly  func(audit.Event)

	startupWait    atomic.Pointer[adminv1.StartupWait]
	window         sampleWindow
	timeline       timeline
	topicBaselines baselines
	topicCounters  topicCounters // only the sampler uses it
	groupSeries    adminv1.GroupSeries
	lastCensus     atomic.Pointer[census]            // of the last baselines; nil unless the node is large
	lastSnapshot   atomic.Pointer[stats.Snapshot]    // of the last sample
	groupProgress  atomic.Pointer[[]condition.Group] // see noteGroupProgress
	attachOnce     sync.Once
	stopOnce       sync.Once
	quit           chan struct{}
	sampling       sync.WaitGroup
}

// New returns a server that reports "recovering" until Attach is called.
func New(o Options) *Server {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Server{
		version:        o.Version,
		log:            o.Logger,
		process:        o.Process,
		events:         o.Events,
		runtime:        prometheus.NewRegistry(),
		quit:           make(chan struct{}),
		timeline:       timeline{changed: make(chan struct{}, 1)},
		tls:            o.TLS,
		token:          o.Token,
		callers:        o.Callers,
		recovery:       o.Recovery,
		recoveryKey:    o.RecoveryKey,
		auditEarly:     o.AuditEarly,
		topicBaselines: baselines{keep: topicBaselines},
	}
	s.runtime.MustRegister(collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registry := prometheus.NewRegistry()
	registry.MustRegister(&collector{server: s})
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(prometheus.Gatherers{registry, s.runtime}, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /healthz", s.healthz)
	mux.HandleFunc("GET /readyz", s.readyz)
	for _, e := range s.endpoints() {
		mux.HandleFunc("GET /admin/v1/"+e.kind, func(w http.ResponseWriter, r *http.Request) { s.serveJSON(w, r, e) })
	}
	mux.HandleFunc("GET /{$}", s.serveIndex)
	s.registerProfiles(mux)
	s.registerRecovery(mux)
	s.http = &http.Server{
		Handler:           s.requireCredential(mux),
		ReadHeaderTimeout: headerTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          log.New(&errorLog{logger: o.Logger}, "", 0),
	}
	return s
}

// Attach connects the server to the running node and samples it until Shutdown.
func (s *Server) Attach(node Source) {
	if s.callers != nil && s.callers.Key != nil {
		// The disk may be full when an operator needs the key. A request for it reports the error.
		_ = s.callers.Key.store()
	}
	s.attachOnce.Do(func() {
		if src, ok := node.(TimelineSource); ok {
			s.timeline.restore(src, node.Snapshot().NodeID, time.UnixMilli(node.Report().Checkpoint.Time))
			s.sampling.Go(func() { s.saveLoop(src) })
		}
		s.source.Store(&node)
		s.sampling.Go(s.sampleLoop)
	})
	s.source.Store(&node)
}

// sampleLoop fills the window and the counter baselines until StopSampling.
func (s *Server) sampleLoop() {
	var lastBaseline time.Time
	for {
		now := time.Now()
		n := s.node()
		snap := n.Snapshot()
		s.window.addSample(now, &snap)
		s.lastSnapshot.Store(&snap)
		if now.Sub(lastBaseline) >= adminv1.BaselineInterval {
			lastBaseline = now
			s.recordBaselines(now, n, &snap)
		}
		s.observeProblems(now, n, &snap)
		select {
		case <-tick.After(adminv1.SampleInterval):
		case <-s.quit:
			return
		}
	}
}

// recordBaselines saves the current counters of topics and groups, from which rates are computed later.
func (s *Server) recordBaselines(now time.Time, src Source, snap *stats.Snapshot) {
	c := s.newCensus(src)
	s.topicCounters.update(c, snap)
	s.topicBaselines.record(now, s.topicCounters.byKey)
	groups, err := c.groups()
	s.noteGroupProgress(c.groupRows())
	if err == nil {
		s.groupSeries.Record(now, groups)
	}
	if err != nil || s.topicCounters.replicas+countOffsets(groups) < adminv1.LargeSize {
		c = nil
	}
	s.lastCensus.Store(c)
}

// Serve serves requests on l until Shutdown, and then returns nil. It allows 256 connections at a time, and 64 per
// remote host.
func (s *Server) Serve(l net.Listener) error {
	limited := netutil.LimitListener(&hostLimitListener{Listener: l, hosts: connlimit.Limiter{MaxPerHost: maxPerHost}},
		maxConnections)
	if s.tls != nil {
		limited = tls.NewListener(limited, s.tls)
	}
	if err := s.http.Serve(limited); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("admin listener %s failed: %w", l.Addr(), err)
	}
	return nil
}

// Shutdown stops sampling, closes the listener and waits for requests in flight. When ctx is done, it closes their
// connections.
func (s *Server) Shutdown(ctx context.Context) error {
	s.StopSampling()
	if s.callers != nil && s.callers.Key != nil {
		defer s.callers.Key.discard()
	}
	if err := s.http.Shutdown(ctx); err != nil {
		return errors.Join(err, s.http.Close())
	}
	return nil
}

// StopSampling stops the goroutines that Attach started. Afterwards the Source is called only to serve requests.
// Shutdown also calls it.
func (s *Server) StopSampling() {
	s.stopOnce.Do(func() { close(s.quit) })
	s.sampling.Wait()
}

// node returns the attached node, or nil while it recovers.
func (s *Server) node() Source {
	if p := s.source.Load(); p != nil {
		return *p
	}
	return nil
}

func (s *Server) health() stats.Health {
	if n := s.node(); n != nil {
		return n.Health()
	}
	reason := "the data directory is being opened and recovered"
	if wait := s.startupWait.Load(); wait != nil {
		reason = advice.Text(wait.Next).After("waiting for %s", wait.For)
	}
	return stats.Health{Live: true, Reasons: []string{"starting: " + reason}}
}

// SetStartupWait sets what the health checks and the overview say that the node waits for, until Attach is called. The
// empty string stands for the recovery of the data directory.
func (s *Server) SetStartupWait(what, next string) {
	if what == "" {
		s.startupWait.Store(nil)
	} else {
		s.startupWait.Store(&adminv1.StartupWait{For: what, Next: next})
	}
}

func (s *Server) healthz(w http.ResponseWriter, r *http.Request) {
	h := s.health()
	writeHealth(w, h.Live, s.linesFor(r, h.Reasons), nil)
}

func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	strict := r.URL.Query().Has("strict")
	if value := r.URL.Query().Get("strict"); value != "" {
		var err error
		if strict, err = strconv.ParseBool(value); err != nil {
			http.Error(w, "strict must be true or false, or have no value", http.StatusBadRequest)
			return
		}
	}
	h := s.health()
	ready := h.Live && h.Ready
	reasons := h.Reasons
	caveats := slices.Clone(h.Unserved)
	if strict && len(h.Unserved) > 0 {
		ready = false
		reasons = slices.Concat(reasons, h.Unserved)
	}
	for _, c := range h.Conditions {
		caveats = append(caveats, c.String())
		if strict && c.Kind.BlocksRollingUpdate() {
			ready = false
			reasons = append(slices.Clip(reasons), c.String())
		}
	}
	writeHealth(w, ready, s.linesFor(r, reasons), s.linesFor(r, caveats))
}

// linesFor returns the lines of a health check that a request may see. An unauthorized one sees none, because they
// name topics and directories.
func (s *Server) linesFor(r *http.Request, lines []string) []string {
	if len(lines) == 0 || s.findRejection(r) != "" {
		return nil
	}
	return lines
}

// writeHealth writes "ok" followed by the caveats, or status 503 and the reasons, one per line.
func writeHealth(w http.ResponseWriter, ok bool, reasons, caveats []string) {
	lines := func(all ...string) {
		for _, text := range all {
			fmt.Fprintln(w, advice.Escape(text))
		}
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	if ok {
		lines(append([]string{"ok"}, caveats...)...)
		return
	}
	w.WriteHeader(http.StatusServiceUnavailable)
	if len(reasons) == 0 {
		reasons = []string{"not ready"}
	}
	lines(reasons...)
}
