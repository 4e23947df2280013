package host

import (
	"context"
	"errors"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestSecondRequestEndsProcess(t *testing.T) {
	for name, c := range map[string]struct {
		pauses []time.Duration // before each further request
		want   time.Duration   // from the first request until the end
	}{
		"a second request":            {[]time.Duration{time.Second}, time.Second},
		"a copy of the first":         {[]time.Duration{0}, echoGrace},
		"a copy, and another request": {[]time.Duration{0, time.Second}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancelCause(t.Context())
			requests, began := make(chan os.Signal), time.Now()
			go func() {
				requests <- os.Interrupt
				for _, pause := range c.pauses {
					time.Sleep(pause)
					requests <- syscall.SIGTERM
				}
			}()
			last := awaitSecondRequest(requests, nil, cancel)
			if got := time.Since(began); last != syscall.SIGTERM || got != c.want {
				t.Errorf("%s: %v ends the process after %v of virtual time, want SIGTERM and %v", name, last, got, c.want)
			}
			if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
				t.Errorf("%s: the context has the cause %v, want a cancellation", name, cause)
			}
		})
	}
}
