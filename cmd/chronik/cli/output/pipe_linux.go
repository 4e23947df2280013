package output

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// OnClosedPipe calls notify when standard output is a pipe whose reader has exited. A command that waits for something
// to print would otherwise notice that only at its next write.
func OnClosedPipe(notify func()) {
	if info, err := os.Stdout.Stat(); !OwnsProcess || err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return
	}
	go func() {
		// Without requested events, poll(2) reports only errors.
		watched := []unix.PollFd{{Fd: int32(unix.Stdout)}}
		var err error = unix.EINTR
		for errors.Is(err, unix.EINTR) {
			_, err = unix.Poll(watched, -1)
		}
		if watched[0].Revents&unix.POLLERR != 0 {
			notify()
		}
	}()
}
