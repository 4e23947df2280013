package output

import (
	"errors"
	"os"
	"os/signal"
	"syscall"
)

// ErrClosedPipe means that the reader of standard output has exited.
var ErrClosedPipe = errors.New("the reader of the output has exited")

// DeferClosedPipe calls run, during which a write to a closed pipe fails and does not end the process. If run returns
// that failure or ErrClosedPipe, the process then ends with SIGPIPE. It is for a command that must tell the cluster
// that it stops.
func DeferClosedPipe(run func() error) error {
	if !OwnsProcess {
		return run()
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGPIPE)
	err := run()
	signal.Stop(signals)
	// A connection to a broker can fail with EPIPE too, but that is not an error of a file.
	write, isOfFile := errors.AsType[*os.PathError](err)
	if errors.Is(err, ErrClosedPipe) || (isOfFile && errors.Is(write, syscall.EPIPE)) {
		// The runtime ignores a SIGPIPE that a process sends to itself. It acts only on a failed write.
		_, _ = os.Stdout.WriteString("\n")
	}
	return err
}
