package tick

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTasksShareWakeups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := <-After(time.Second)
		slow := After(time.Second)
		var fast time.Time
		for range 10 {
			time.Sleep(37 * time.Millisecond) // the work of the task
			fast = <-After(100 * time.Millisecond)
		}
		if at := <-slow; !at.Equal(fast) || at.Sub(began) != time.Second {
			t.Errorf("one long interval ended after %v, and ten short ones after %v", at.Sub(began), fast.Sub(began))
		}
	})
}
