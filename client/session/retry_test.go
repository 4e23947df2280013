package session

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// TestRetryCoordinatorKeepsTheCause lets the timeout expire during a retry.
func TestRetryCoordinatorKeepsTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		calls := 0
		err := (&Session{Ctx: ctx}).RetryCoordinator(func() error {
			if calls++; calls == 1 {
				return kerr.CoordinatorNotAvailable
			}
			<-ctx.Done()
			return ctx.Err()
		})
		if !errors.Is(err, kerr.CoordinatorNotAvailable) {
			t.Error(err)
		}
	})
}
