package replica

import (
	"testing"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
)

func TestUsedEnd(t *testing.T) {
	inEpoch := func(epoch int32) []logstate.EpochEntry { return []logstate.EpochEntry{{Epoch: epoch}} }
	own := Summary{Node: 1, Epochs: inEpoch(1), End: 3, Expected: 3}
	damaged := Summary{Epochs: inEpoch(1), End: 2, Expected: 9, State: Offline, Corrupt: true}
	handedOver := damaged
	handedOver.LossAccepted = true
	for name, c := range map[string]struct {
		uncleanEpoch int32 // the leader epoch is 5
		accepted     Obstacle
		other        Summary
		absent       []int32
		want         int64
	}{
		"an ordinary election":          {0, "", damaged, nil, 3},
		"an accepted loss":              {0, MissingTail, damaged, []int32{3}, 9},
		"a handover after the loss":     {0, "", handedOver, []int32{3}, 9},
		"an unclean election":           {5, "", damaged, []int32{3}, 9},
		"a restart after a recovery":    {4, "", damaged, nil, 9},
		"a survivor that may return":    {4, "", damaged, []int32{3}, 3},
		"a survivor that is scanned":    {4, "", Summary{State: Scanning, Corrupt: true}, nil, 3},
		"a tail from after a recovery":  {4, "", Summary{Epochs: inEpoch(4), End: 9}, nil, 3},
		"a high watermark past the end": {4, "", Summary{Epochs: inEpoch(1), HighWatermark: 7}, nil, 7},
	} {
		s := Survey{
			Own: own, Others: []Summary{c.other}, Absent: c.absent,
			Accepted: func(o Obstacle) bool { return o == c.accepted },
		}
		a := Assignment{LeaderEpoch: 5, UncleanEpoch: c.uncleanEpoch, ISR: isr1}
		if got := Decide(a, s).UsedEnd; got != c.want {
			t.Errorf("%s: %d before it leads, want %d", name, got, c.want)
		}
		if got := s.findDiscardedEnd(a); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}

// A follower that was catching up has heard the high watermark of its leader, and remembers it in an unclean election.
func TestUncleanLeaderSkipsToTheOldHighWatermark(t *testing.T) {
	r := NewReplica(New(2, 0, partition.Offsets{Synced: 5, End: 5}), nil)
	r.Apply(Assignment{Leader: 1, Replicas: []int32{1, 2}, ISR: []int32{1}}, 1)
	r.SetLeaderWatermark(20)
	r.Apply(Assignment{
		Leader: 2, LeaderEpoch: 1, PartitionEpoch: 1, UncleanEpoch: 1, Replicas: []int32{1, 2}, ISR: []int32{2},
	}, 1)
	s := Survey{Own: Summary{End: 5, Expected: 5}, Absent: []int32{1}, Accepted: func(Obstacle) bool { return false }}
	if got := r.Decide(s).UsedEnd; got != 20 {
		t.Errorf("the leader skips to offset %d, want 20", got)
	}
}
