package host

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// echoWindow is the time within which a second signal may be a copy of the first. A program like timeout(1)
	// signals its child and then its whole process group.
	echoWindow = 50 * time.Millisecond
	// echoGrace is how long the process may continue to shut down after such a signal.
	echoGrace = 10 * time.Second
)

// notifyStop implements Host.NotifyStop with SIGINT and SIGTERM.
func notifyStop(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	requests, quit := make(chan os.Signal, 3), make(chan struct{})
	signal.Notify(requests, os.Interrupt, syscall.SIGTERM)
	go func() {
		if last := awaitSecondRequest(requests, quit, cancel); last != nil {
			dieFrom(last)
		}
	}()
	return ctx, sync.OnceFunc(func() {
		signal.Stop(requests)
		close(quit)
		cancel(nil)
	})
}

// stopRequest is the cause of a context that a signal has ended.
type stopRequest struct{ signal os.Signal }

func (r stopRequest) Error() string { return fmt.Sprintf("%v signal received", r.signal) }

func (stopRequest) Unwrap() error { return context.Canceled }

// awaitSecondRequest calls cancel at the first request. It returns the request that ends the process, or nil when quit
// is closed.
func awaitSecondRequest(requests <-chan os.Signal, quit <-chan struct{}, cancel context.CancelCauseFunc) os.Signal {
	var first time.Time
	var echo os.Signal
	var graceEnd <-chan time.Time
	for {
		select {
		case <-quit:
			return nil
		case <-graceEnd:
			return echo
		case request := <-requests:
			switch {
			case first.IsZero():
				first = time.Now()
				cancel(stopRequest{request})
			case echo == nil && time.Since(first) < echoWindow:
				echo = request
				graceEnd = time.After(echoGrace)
			default:
				return request
			}
		}
	}
}

// dieFrom ends the process as if it had no handler for a signal.
func dieFrom(request os.Signal) {
	signal.Reset(request)
	if self, err := os.FindProcess(os.Getpid()); err == nil && self.Signal(request) == nil {
		time.Sleep(100 * time.Millisecond)
	}
	// The process has inherited that the signal is ignored, as a background job of a script does for SIGINT.
	os.Exit(128 + int(request.(syscall.Signal)))
}
