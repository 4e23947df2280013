package guard

import (
	"testing"
	"time"
)

func TestNewerLogOutranksCandidate(t *testing.T) {
	start := time.Unix(0, 0)
	l := peerLog{applied: 10, end: raftLogEnd{2, 12}, preferredUntil: start.Add(preferenceTime)}
	for candidate, want := range map[raftLogEnd][2]bool{ // at first, and after preferenceTime
		{2, 9}: {true, true}, {3, 9}: {true, true}, {2, 11}: {true, false}, {2, 12}: {}, {3, 11}: {},
	} {
		if got := [2]bool{l.outranks(candidate, start), l.outranks(candidate, l.preferredUntil)}; got != want {
			t.Errorf("candidate %v is outranked: %v, want %v", candidate, got, want)
		}
	}
}
