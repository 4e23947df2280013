package partition

import (
	"fmt"

	"chronik.dev/chronik/broker/storage/batch"
)

// MarkerOrigin is what the coordinator says about a transaction marker beyond the marker's own bytes. The log uses it
// to reject a marker that was delayed, repeated, and then arrives during the producer's next transaction.
type MarkerOrigin struct {
	EpochBumped bool  // the marker's producer epoch is above that of the transaction's records
	Attempt     int64 // increases with every marker request within a coordinator epoch; 0 if it is not numbered
}

// markerAttempt identifies a numbered marker request.
type markerAttempt struct {
	coordinatorEpoch int32
	number           int64
}

// checkMarker verifies that a control batch ends no other transaction than its own.
//
// A coordinator resends a marker only after it has stopped waiting for the earlier request, so it is safe to reject a
// request that a later one has overtaken.
func (p *producerState) checkMarker(b *incomingBatch, origin MarkerOrigin) error {
	m, ok := batch.ParseMarker(b.raw)
	if !ok {
		return nil
	}
	if err := p.CheckMarker(&b.Header, m, origin.EpochBumped); err != nil || origin.Attempt == 0 {
		return err
	}
	latest := p.markerAttempts[b.ProducerID]
	// Attempt numbers are comparable only within one coordinator epoch. CheckMarker has already rejected an older one.
	if latest.coordinatorEpoch == m.CoordinatorEpoch && origin.Attempt < latest.number {
		return fmt.Errorf("marker request %d for producer %d arrived after request %d: %w",
			origin.Attempt, b.ProducerID, latest.number, ErrInvalidProducerEpoch)
	}
	if p.markerAttempts == nil {
		p.markerAttempts = map[int64]markerAttempt{}
	}
	p.markerAttempts[b.ProducerID] = markerAttempt{m.CoordinatorEpoch, origin.Attempt}
	return nil
}
