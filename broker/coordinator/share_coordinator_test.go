package coordinator

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/internal/ident"
)

// A recovery creates the share states that Describe reports as missing. If a failed attempt made a state look present,
// the recovery would end, and the next coordinator would lack the state.
func TestShareStateIsMissingUntilItIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, cfg, key := newMemoryStore(), config.New(), share.Key{Group: "g"}
		c := NewShareCoordinator(ShareOptions{
			Store: store, Config: func() *config.Config { return cfg }, Now: time.Now,
			Exists: func(ident.TopicPartition) bool { return true }, Logger: slog.New(slog.DiscardHandler),
		})
		defer c.Close()
		c.Load(PartitionFor(key.CoordinatorKey(), store.count), 0)
		synctest.Wait()
		call := func(op share.Operation) (state share.State, code group.Code) {
			c.Handle(share.Request{Operation: op, Key: key}, func(s share.State, c group.Code) { state, code = s, c })
			synctest.Wait()
			return state, code
		}
		for i, step := range []struct{ fails, isMissing bool }{
			{fails: true, isMissing: true},
			{fails: true, isMissing: true},
			{fails: false, isMissing: false},
			{fails: true, isMissing: false},
		} {
			store.failing = step.fails
			if _, code := call(share.Create); (code != group.None) != step.fails {
				t.Errorf("attempt %d: Create has code %d", i, code)
			}
			if state, code := call(share.Describe); code != group.None || state.IsMissing() != step.isMissing {
				t.Errorf("attempt %d: Describe has code %d and the state %+v", i, code, state)
			}
		}
	})
}
