package broker

import (
	"context"

	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/lag"
	"chronik.dev/chronik/broker/storage/partition"
)

// MeasureLag asks the leaders of the partitions, on this node and on the others, what follows committed offsets.
func (b *Broker) MeasureLag(ctx context.Context, positions []lag.Position) map[lag.Position]lag.Measurement {
	ask := func(ctx context.Context, node int32, r *peerpb.BacklogsRequest) (*peerpb.BacklogsResponse, error) {
		switch {
		case node == b.env.NodeID:
			return b.measureBacklogs(r), nil
		case b.env.Network == nil:
			return nil, peer.ErrUnknownNode
		}
		return b.env.Network.Backlogs(ctx, node, r)
	}
	return lag.Collect(ctx, b.Image(), positions, ask)
}

// measureBacklogs responds to a group coordinator, for the partitions that this node leads.
func (b *Broker) measureBacklogs(r *peerpb.BacklogsRequest) *peerpb.BacklogsResponse {
	return b.lagMeter.Measure(r, b.logForLag, b.clock.Now())
}

// logForLag returns the log of a partition that this node leads, once its high watermark is current.
func (b *Broker) logForLag(topic string, index int32) (*partition.Log, error) {
	l, err := b.Log(topic, index)
	if err != nil {
		return nil, err
	}
	return l.Log, b.CheckHighWatermark(l)
}
