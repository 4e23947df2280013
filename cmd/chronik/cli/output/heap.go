package output

import (
	"math"
	"os"
	"runtime/debug"
)

// OwnsProcess is set by the program. It is false where a command shares its process with others, as in a simulation.
var OwnsProcess bool

const (
	streamGCPercent = 300
	streamHeapBytes = 112 << 20 // with the program's code, the process stays below 200 MiB
)

// LimitHeap configures the garbage collector for a command that streams records. The collector runs rarely while the
// heap is small, and as often as necessary near a soft limit. GOGC and GOMEMLIMIT take precedence.
func LimitHeap() {
	if !OwnsProcess {
		return
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(streamGCPercent)
	}
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(streamHeapBytes)
	}
}

// LiftHeapLimit ends LimitHeap for a command that finds it must keep more. It would otherwise collect all the time.
func LiftHeapLimit() {
	if OwnsProcess && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(math.MaxInt64)
	}
	if OwnsProcess && os.Getenv("GOGC") == "" {
		debug.SetGCPercent(50)
	}
}
