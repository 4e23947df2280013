package replica

import (
	"testing"

	"chronik.dev/chronik/broker/storage/logstate"
)

// TestReadableSession checks each condition under which a follower must not serve consumers.
func TestReadableSession(t *testing.T) {
	a := Assignment{Leader: 1, LeaderEpoch: 4, Replicas: []int32{1, 2}, ISR: []int32{1, 2}}
	for name, change := range map[string]func(*Replica){
		"":                  func(*Replica) {},
		"not verified":      func(r *Replica) { r.MarkUnverified() },
		"outside the ISR":   func(r *Replica) { r.Apply(Assignment{Leader: 1, LeaderEpoch: 4, ISR: []int32{1}}, 7) },
		"in another epoch":  func(r *Replica) { r.Apply(Assignment{Leader: 1, LeaderEpoch: 5, ISR: a.ISR}, 7) },
		"not yet truncated": func(r *Replica) { r.StartSession() },
	} {
		r := NewReplica(New(2, 0, logEnds(9, 9)), emptyLog{})
		r.Apply(a, 7)
		hello, _ := r.StartSession()
		if err := r.StartFollowing(hello.Session); err != nil {
			t.Fatal(err)
		}
		change(r)
		if _, ok := r.ReadableSession(4); ok != (name == "") {
			t.Errorf("after the change %q, ReadableSession(4) reports %v, want %v", name, ok, name == "")
		}
	}
}

// emptyLog is a Log that has no epochs.
type emptyLog struct{ Log }

func (emptyLog) Epochs() ([]logstate.EpochEntry, int64) { return nil, 0 }
