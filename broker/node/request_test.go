package node

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/metadata"
)

// A request that is read after a pause may have waited in its socket, whichever goroutine runs first.
func TestArrivalAfterPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pauses
		check := func(what string, applied, want uint64) {
			if got := p.earliestArrival(moment{time.Now(), applied}).index; got != want {
				t.Errorf("%s: the request has arrived at index %d, want %d", what, got, want)
			}
		}
		p.note(moment{time.Now(), 1})
		time.Sleep(pauseThreshold / 2)
		check("without a pause", 2, 2)
		time.Sleep(time.Minute)
		check("before the pause is noticed", 3, 1)
		p.note(moment{time.Now(), 4})
		check("after it is noticed", 5, 1)
		time.Sleep(afterPause)
		check("when the sockets have been read", 6, 6)
	})
}

func TestPreconditionOfRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hasLeft := false
		r := &Request{
			arrival: moment{time.Now(), 1}, since: 1, own: map[uint64]bool{},
			hasClientLeft: func() bool { return hasLeft },
		}
		subjects := metadata.Subjects{DependsOn: []uint64{7, 8}, Changes: []uint64{7}}
		check := func(what string, applied, wantSince uint64, wantSubjects ...uint64) {
			p, err := r.precondition(subjects, applied)
			if err != nil || p.Since != wantSince || !slices.Equal(p.DependsOn, wantSubjects) {
				t.Errorf("%s: precondition = %+v, %v; want Since %d and DependsOn %v",
					what, p, err, wantSince, wantSubjects)
			}
		}
		check("a young request", 2, 2, 7, 8)
		time.Sleep(youngRequest)
		check("an old request", 3, 2, 7, 8)
		r.noteApplied(subjects)
		check("after its own change", 4, 2, 8)
		hasLeft = true
		if _, err := r.precondition(subjects, 4); err == nil {
			t.Error("the request continues without its client")
		}
		r.isProcedure = true
		check("a procedure that has begun", 5, 2, 8)
	})
}

func TestTimeoutCountsFromArrival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Request{waited: 6 * time.Second, hasClientLeft: func() bool { return false }}
		for timeout, hasPassed := range map[time.Duration]bool{3 * time.Second: true, time.Minute: false} {
			ctx, cancel := r.Bind(t.Context(), timeout)
			if (ctx.Err() != nil) != hasPassed {
				t.Errorf("with a timeout of %v: %v", timeout, ctx.Err())
			}
			cancel()
		}
		time.Sleep(leavePollInterval)
	})
}

// A change that is no longer remembered counts against every request that might not know of it.
func TestForgottenSubjects(t *testing.T) {
	var c changedSubjects
	check := func(what string, subject, since uint64, want bool) {
		if got := c.allows(nil, &peerpb.Precondition{Since: since, DependsOn: []uint64{subject}}); got != want {
			t.Errorf("%s: allowed: %v", what, got)
		}
	}
	const last = 3 * maxSubjects
	for index := uint64(1); index <= last; index++ {
		c.record([]uint64{index}, subjectChange{index: index})
	}
	if kept := len(c.recent) + len(c.earlier); kept > 2*maxSubjects {
		t.Errorf("%d subjects are kept", kept)
	}
	for _, index := range []uint64{1, maxSubjects, maxSubjects + 1, 2 * maxSubjects, last} {
		check("a request from before the change", index, index-1, false)
		check("a current request", index, last, true)
	}
	check("a subject that has never changed", 0, 2*maxSubjects, true)
	c.forgetUpTo(last + 10)
	check("a request from before a snapshot", 0, last, false)
	check("a request from after it", 0, last+10, true)
}
