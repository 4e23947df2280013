package consume

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
)

// runUntilPipeCloses is like run, but leaves the group when the reader of the output exits. A member that SIGPIPE has
// ended would keep its partitions, and block a reset of the offsets, until its session expires.
func (c *consumer) runUntilPipeCloses(
	ctx context.Context, address string, opts []kgo.Opt, position session.Position,
) error {
	if c.o.group == "" {
		return c.run(ctx, address, opts, position)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// With a timeout, a consumer that has nothing more to print stops by itself, and that may be a success.
	if c.o.idle == 0 {
		output.OnClosedPipe(func() { cancel(output.ErrClosedPipe) })
	}
	return output.DeferClosedPipe(func() error {
		err := c.run(ctx, address, opts, position)
		isCanceled := c.reason == "interrupt" || errors.Is(err, context.Canceled) ||
			errors.Is(err, session.ErrInterrupted)
		if isCanceled && errors.Is(context.Cause(ctx), output.ErrClosedPipe) {
			return output.ErrClosedPipe
		}
		return err
	})
}
