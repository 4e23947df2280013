package archiver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archiver/archiverpb"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
)

// Options connect an Archiver to its node. All fields except Timing are required.
type Options struct {
	NodeID int32
	Store  store.Store
	Logger *slog.Logger
	Timing Timing
	// Now is the wall clock, which only labels points and packs.
	Now    func() time.Time
	Config func() *config.Config
	Image  func() *metadata.Image
	// Commit commits a metadata command, and returns when this node has applied it.
	Commit func(ctx context.Context, command proto.Message) error
	// Controller returns the node ID of the active controller, or -1.
	Controller func() int32
	// Call passes a request to Archiver.Handle on another node.
	Call func(ctx context.Context, node int32, request []byte) ([]byte, error)
	// Logs returns the open replicas of this node, and Replica one of them or nil.
	Logs    func() []*partition.Log
	Replica func(ident.TopicPartition) *partition.Log
	// Leader returns the log of a partition that this node leads and serves, or nil.
	Leader func(t *metadata.Topic, index int32) *partition.Log
	// IsDiskLow reports whether the node must free disk space even at the expense of the archive.
	IsDiskLow func() bool
	// MayDelete reports whether the archive may be pruned.
	MayDelete func() bool
	Incident  func(partition.Incident)
	// OnLacking is called before the uploads of this node retire backed-up offsets.
	OnLacking func([]Lacking)
	// MirrorConditions returns the problems of the link that this node knows of.
	MirrorConditions func() []condition.Condition
	// Checks are those of a restore.
	Checks    archive.RestoreChecks
	Removals  Removals
	PlanReads *archive.ReadCount
	// HadHistory, if it is not nil, reports what this node remembers of a partition apart from the metadata.
	HadHistory func(ident.TopicPartition) bool
	// DescribeMove returns why this node may belong to a copy of the cluster that has committed a head, or "".
	// isKnown is false if the node has no record of its earlier place.
	DescribeMove func(head string) (move string, isKnown bool)
	// Voters returns the node IDs of the controller quorum.
	Voters func() []int32
	// MayHaveForked reports whether manifests that the metadata does not know may be those of another branch.
	MayHaveForked func(*metadata.Archive) bool
}

// Timing holds the intervals of an Archiver. The zero value means DefaultTiming.
type Timing struct {
	Point    time.Duration // between two points
	Manifest time.Duration // between two rounds of uploads, each of which ends with a manifest
	Idle     time.Duration // between two manifests of an idle cluster, and between two runs of the maintenance
	// Failover is how long a partition may lack a leader before the points are partial. No point is taken until then.
	Failover time.Duration
	Upload   time.Duration // how long a point waits for uploads before it is published as partial
	Flush    time.Duration // how long a clean shutdown waits for its last point
	// LowDisk is how long records wait for the archive on a node whose disk is nearly full. Internal is the limit for
	// internal topics on any node, because their size determines the duration of a failover.
	LowDisk, Internal time.Duration
	// Speedup multiplies the running time of the archive, so that a test reaches pruning and deletion. 0 means 1.
	Speedup int
}

// ToRealTime returns how long a period of the archive's running time takes.
func (t Timing) ToRealTime(running time.Duration) time.Duration {
	return running / time.Duration(max(t.Speedup, 1))
}

// DefaultTiming is the timing of a node.
var DefaultTiming = Timing{
	Point: time.Second, Manifest: 5 * time.Second, Idle: time.Minute, Failover: 3 * time.Second,
	Upload: 30 * time.Second, Flush: 5 * time.Second, LowDisk: time.Minute, Internal: time.Hour,
}

// Archiver is a node's part in archiving. Its methods are safe for concurrent use.
type Archiver struct {
	Options
	requests    store.Counters
	unconfirmed store.Store // Store without confirmedStore
	bare        store.Store // as the options had it
	gate        gateKeeper
	uploader    uploader
	heads       headReader
	health      health
	writer      atomic.Pointer[writer] // nil unless this node is the active controller
	// bases has an entry for each partition of which this node is uploading a base. The value is the log end
	// at which the base began.
	bases atomic.Pointer[map[ident.TopicPartition]int64]

	hasMetDamage atomic.Bool // see checkAfterDamage
	isCompared   atomic.Bool // see MayWrite
	histories    historyExchange
}

// New returns an Archiver. It starts nothing, and makes no request.
func New(o Options) *Archiver {
	if o.Timing == (Timing{}) {
		o.Timing = DefaultTiming
	}
	a := &Archiver{Options: o, bare: o.Store}
	a.histories.lowDisks = map[int32]time.Time{}
	// The retries cover sporadic errors. They end soon, because an outage must show in the status.
	retry := store.Retry{Attempts: 5, Within: o.Timing.Point, Pause: o.Timing.Point / 20}
	retrying := store.WithRetry(store.Count(o.Store, &a.requests), retry)
	a.Store = confirmedStore{keyedStore{retrying, a.hasKeyOf}, func() string { return a.Image().Archive.Head }}
	a.gate.Archiver, a.uploader.Archiver, a.heads.Archiver = a, a, a
	a.unconfirmed = retrying
	a.uploader.pool = archive.NewPackPool()
	a.health.init(o.Logger)
	return a
}

// Gate returns the gate for the node's partition.Env.
func (a *Archiver) Gate() *partition.Gate { return &a.gate.gate }

// Run archives until ctx ends.
func (a *Archiver) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer a.gate.stop()
	defer wg.Wait()
	wg.Go(func() { repeat(ctx, a.Timing.Point, func() { _ = a.heads.catchUp(ctx) }) }) // catchUp records its error
	wg.Go(func() { repeat(ctx, a.Timing.Point, func() { a.checkAfterDamage(ctx) }) })
	gaps := gapMonitor{Archiver: a}
	wg.Go(func() { repeat(ctx, min(a.Timing.Manifest, a.Timing.LowDisk), func() { gaps.check(ctx) }) })
	for ctx.Err() == nil {
		if a.shouldWrite() {
			a.runWriter(ctx)
		}
		tick.Sleep(ctx, a.Timing.Point/10)
	}
}

// shouldWrite reports whether this node is the writer. A cluster that is being restored has no state worth a point.
func (a *Archiver) shouldWrite() bool {
	return a.Controller() == a.NodeID && a.Image().Restore == nil
}

// isPartOfPoints reports whether points include a topic. One that is still being restored has no defined content.
func isPartOfPoints(t *metadata.Topic) bool {
	return t.Feed == nil && (t.Hidden == nil || !t.Hidden.Restoring)
}

// isArchived reports whether the archive holds the records of a topic. A default that excludes topics does not apply
// to those with history.
func (a *Archiver) isArchived(t *metadata.Topic) bool {
	return isPartOfPoints(t) &&
		(t.Internal || a.Config().Topic(t.Configs).Archive || t.IsTiered() || a.Image().HasHistory(t))
}

// forEachLed calls visit for each partition of a topic that this node leads and serves.
func (a *Archiver) forEachLed(t *metadata.Topic, visit func(ident.TopicPartition, *partition.Log)) {
	for i := range int32(len(t.Partitions)) {
		if t.Partitions[i].Leader != a.NodeID {
			continue
		}
		if l := a.Leader(t, i); l != nil {
			visit(ident.TopicPartition{TopicID: t.ID, Partition: i}, l)
		}
	}
}

// ErrNotConfigured means that a node has no archive.
var ErrNotConfigured = errors.New("chronik.archive.url is not set there")

// Handle serves Options.Call of another node. a may be nil, on a node without an archive.
func (a *Archiver) Handle(ctx context.Context, encoded []byte) ([]byte, error) {
	request := &archiverpb.Request{}
	if err := proto.Unmarshal(encoded, request); err != nil {
		return nil, fmt.Errorf("decode a request of the archiver: %w", err)
	}
	response, err := &archiverpb.Response{}, ErrNotConfigured
	if a != nil {
		response, err = a.serve(ctx, request)
	}
	if err != nil {
		response = &archiverpb.Response{Error: err.Error()}
	}
	return proto.Marshal(response)
}

func (a *Archiver) serve(ctx context.Context, request *archiverpb.Request) (r *archiverpb.Response, err error) {
	r = &archiverpb.Response{}
	switch body := request.Body.(type) {
	case *archiverpb.Request_CloseGate:
		a.gate.close(body.CloseGate)
	case *archiverpb.Request_OpenGate:
		r.Report = a.gate.open(body.OpenGate)
	case *archiverpb.Request_Upload:
		a.isCompared.Store(true)
		r.Uploaded, err = a.uploader.upload(ctx, body.Upload)
	case *archiverpb.Request_Place:
		r.Move, r.KnowsPlace = a.DescribeMove(body.Place.GetHead())
	case *archiverpb.Request_LowDisk:
		a.histories.noteLowDisk(body.LowDisk.GetNode())
	case *archiverpb.Request_Flush, *archiverpb.Request_TakeOver, *archiverpb.Request_Check:
		w, err := a.awaitWriter(ctx)
		if err != nil {
			return nil, err
		}
		return w.submit(ctx, request)
	}
	return r, err
}

// awaitWriter returns the writer. Run starts it some time after an election or a restore, and an operator's request
// can arrive sooner.
func (a *Archiver) awaitWriter(ctx context.Context) (*writer, error) {
	ctx, cancel := context.WithTimeout(ctx, a.Timing.Flush)
	defer cancel()
	for {
		switch w, image := a.writer.Load(), a.Image(); {
		case w != nil:
			return w, nil
		case image.Restore != nil:
			return nil, errors.New("the cluster is being restored, and writes its archive only afterwards")
		case a.Controller() != a.NodeID || !tick.Sleep(ctx, a.Timing.Point/100):
			return nil, errNotWriter
		}
	}
}

// call sends a request to a node, which may be this one.
func (a *Archiver) call(ctx context.Context, node int32, request *archiverpb.Request) (*archiverpb.Response, error) {
	if node == a.NodeID {
		return a.serve(ctx, request)
	}
	data, err := proto.Marshal(request)
	if err == nil {
		data, err = a.Call(ctx, node, data)
	}
	response := &archiverpb.Response{}
	if err == nil {
		err = proto.Unmarshal(data, response)
	}
	if err == nil && response.Error != "" {
		err = fmt.Errorf("node %d: %s", node, response.Error)
	}
	return response, err
}

const flushAttempts = 3

// Flush returns when the archive has a point that was taken after the call, and one more manifest that confirms it. It
// waits for Timing.Flush at most.
func (a *Archiver) Flush(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, a.Timing.Flush)
	defer cancel()
	request := &archiverpb.Request{Body: &archiverpb.Request_Flush{Flush: &archiverpb.Flush{}}}
	// The controller may be changing, or may have been elected a moment ago. A store that fails is not retried for
	// long.
	for attempts := 0; ; {
		if node := a.Controller(); node >= 0 && (node != a.NodeID || a.writer.Load() != nil) {
			_, err := a.call(ctx, node, request)
			if attempts++; err == nil || ctx.Err() != nil || (attempts >= flushAttempts && node == a.Controller()) {
				return err
			}
		}
		if !tick.Sleep(ctx, a.Timing.Point/10) {
			return errors.New("the cluster has no active controller")
		}
	}
}

// CatchUp flushes the archive unless it is known to have every change up to a time. It returns the time up to which
// that is known afterwards, which may be zero, and the error of the flush.
func (a *Archiver) CatchUp(ctx context.Context, upTo time.Time) (currentAt time.Time, err error) {
	now := a.Now()
	if at := a.health.current(); !at.IsZero() {
		currentAt = now.Add(-time.Since(at))
	}
	if !currentAt.After(upTo) {
		if err = a.Flush(ctx); err == nil {
			currentAt = now
		}
	}
	return currentAt, err
}

// Check makes the writer read the whole archive after its next manifest. It does not wait for that.
func (a *Archiver) Check(ctx context.Context) error {
	node := a.Controller()
	if node < 0 {
		return errors.New("the cluster has no active controller")
	}
	_, err := a.call(ctx, node, &archiverpb.Request{Body: &archiverpb.Request_Check{Check: &archiverpb.Check{}}})
	return err
}

// repeat calls step at once and then at each interval, until ctx ends.
func repeat(ctx context.Context, interval time.Duration, step func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		step()
		select {
		case <-ctx.Done():
		case <-ticker.C:
		}
	}
}
