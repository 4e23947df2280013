package compare

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// callCounter counts the system calls of processes. It has a perf event for each thread, which new threads inherit.
type callCounter []*os.File

func countCalls(pids []int) (c callCounter, err error) {
	id, err := os.ReadFile("/sys/kernel/tracing/events/raw_syscalls/sys_enter/id")
	if err != nil {
		return nil, err
	}
	attr := unix.PerfEventAttr{Type: unix.PERF_TYPE_TRACEPOINT, Bits: unix.PerfBitInherit}
	if attr.Config, err = strconv.ParseUint(strings.TrimSpace(string(id)), 10, 64); err != nil {
		return nil, err
	}
	for _, pid := range pids {
		threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		if err != nil {
			return nil, err
		}
		for _, thread := range threads {
			tid, _ := strconv.Atoi(thread.Name())
			fd, err := unix.PerfEventOpen(&attr, tid, -1, -1, unix.PERF_FLAG_FD_CLOEXEC)
			if err == nil {
				c = append(c, os.NewFile(uintptr(fd), "perf event"))
			} else if !errors.Is(err, unix.ESRCH) { // a thread may have exited
				return nil, err
			}
		}
	}
	return c, nil
}

func (c callCounter) read() (calls float64) {
	for _, event := range c {
		var count uint64
		if binary.Read(event, binary.NativeEndian, &count) == nil {
			calls += float64(count)
		}
	}
	return calls
}
