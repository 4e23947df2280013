package coordinator

import (
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A member of the consumer protocol that comes while the classic group's last record is being written waits for it, and is not refused.
func TestJoinBehindClassicRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := start(newMemory())
		n.load(t)
		defer n.Close()
		s := newScenario(func() target { return n.answer })
		old := s.classic("g", "")
		synctest.Wait()
		n.store.held = true
		s.do("classic leaves", leave(5, "g", old))
		answer := make(chan *kmsg.ConsumerGroupHeartbeatResponse, 1)
		go func() { answer <- (&consumer{s: s, group: "g", id: "new"}).joins("new joins", nil) }()
		synctest.Wait()
		n.store.release()
		if r := <-answer; r.ErrorCode != 0 || r.MemberEpoch < 1 {
			t.Fatalf("code %d, epoch %d", r.ErrorCode, r.MemberEpoch)
		}
	})
}
