package vfstest

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"time"
)

// SetPace makes every mutating call take some time, which follows from the seed, the call and the clock. Clones of the
// disk have no pace.
//
// It is for tests in the virtual time of testing/synctest. There, the seed then decides how the goroutines that use the
// disk interleave. The hook runs while all of them and the test are blocked, so it needs no lock, may share a random
// source with the test, and never runs after SetHook has replaced it.
func (m *Mem) SetPace(seed uint64) { m.pace.Store(&seed) }

// pause waits for a time that belongs to one call. It is long at times, so that one goroutine can take many steps
// during a single step of another.
func (m *Mem) pause(op Op) {
	seed := m.pace.Load()
	if seed == nil {
		return
	}
	call := fnv.New64a()
	fmt.Fprint(call, op, time.Now().UnixNano())
	rng := rand.New(rand.NewPCG(*seed, call.Sum64()))
	limit := 100 * time.Microsecond
	if rng.IntN(8) == 0 {
		limit = 3 * time.Millisecond
	}
	time.Sleep(1 + time.Duration(rng.Int64N(int64(limit))))
}
