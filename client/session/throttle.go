package session

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// throttle notes until when brokers delay the requests of a client that has exceeded a quota.
type throttle struct {
	mu  sync.Mutex
	end time.Time
}

// OnBrokerThrottle implements kgo.HookBrokerThrottle.
func (t *throttle) OnBrokerThrottle(_ kgo.BrokerMetadata, delay time.Duration, _ bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if end := time.Now().Add(delay); end.After(t.end) {
		t.end = end
	}
}

// QuotaDelay returns how long a broker still delays the client's requests because of a quota.
func (s *Session) QuotaDelay() time.Duration {
	s.throttle.mu.Lock()
	defer s.throttle.mu.Unlock()
	return max(0, time.Until(s.throttle.end))
}

// AwaitQuota waits for QuotaDelay, which would otherwise count against the timeout of the next request.
func (s *Session) AwaitQuota() {
	if delay := s.QuotaDelay(); delay > 0 {
		s.Sleep(delay)
	}
}
