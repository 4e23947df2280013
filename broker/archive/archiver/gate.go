package archiver

import (
	"sync"
	"time"

	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/archiver/archiverpb"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// positions maps partitions to their positions, which are immutable.
type positions = map[ident.TopicPartition]*archivepb.Position

// gateKeeper is a node's part in taking a point.
type gateKeeper struct {
	*Archiver
	gate partition.Gate

	mu      sync.Mutex
	stopped bool
	token   uint64          // of the request that has closed the gate; 0 while it is open
	expiry  *time.Timer     // opens the gate if the writer does not
	image   *metadata.Image // when the gate closed

	reported      map[ident.TopicPartition]partition.Position
	reportedToken uint64
}

func (k *gateKeeper) close(r *archiverpb.CloseGate) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.stopped {
		return
	}
	k.openLocked() // a deposed writer may have closed it
	k.gate.Close()
	// The image is read after the gate has closed, so it explains every record below the high watermarks.
	k.token, k.image = r.Token, k.Image()
	k.expiry = time.AfterFunc(min(time.Duration(r.LimitUs)*time.Microsecond, maxGateLimit), func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.token == r.Token {
			k.openLocked()
		}
	})
}

func (k *gateKeeper) openLocked() {
	if k.expiry != nil {
		k.expiry.Stop()
		k.gate.Open()
	}
	k.token, k.expiry, k.image = 0, nil, nil
}

// stop opens the gate permanently, before the logs are closed.
func (k *gateKeeper) stop() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.openLocked()
	k.stopped = true
}

// open opens the gate and reports where it has stopped the logs. The logs remember that, so the time for which the gate
// is closed does not depend on their number.
func (k *gateKeeper) open(r *archiverpb.OpenGate) *archiverpb.Report {
	defer k.health.observeWriter(r.Status)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.token == 0 || k.token != r.Token {
		return &archiverpb.Report{}
	}
	image := k.image
	k.openLocked()
	report := &archiverpb.Report{
		Held: true, MetadataIndex: image.Index, TimeMs: k.Now().UnixMilli(),
		WindowMs: k.Config().ArchiveRetention().Milliseconds(), Incremental: r.Since == k.reportedToken,
	}
	previous := k.reported
	if !report.Incremental {
		previous = nil
	}
	k.reported, k.reportedToken = make(map[ident.TopicPartition]partition.Position, len(previous)), r.Token
	for _, t := range image.TopicsByID {
		k.forEachLed(t, func(id ident.TopicPartition, l *partition.Log) {
			p, ok := l.PositionAtGate()
			if !ok {
				return
			}
			k.reported[id] = p
			if old, known := previous[id]; !known || old != p {
				report.Moved = append(report.Moved, &archivepb.Position{
					Key: archivepb.NewKey(id), Start: p.Start, End: p.End, EndEpoch: p.EndEpoch,
					LeaderEpoch: p.LeaderEpoch, CompactedBelow: p.CompactedBelow,
				})
			}
		})
	}
	for id := range previous {
		if _, ok := k.reported[id]; !ok {
			report.Removed = append(report.Removed, archivepb.NewKey(id))
		}
	}
	return report
}
