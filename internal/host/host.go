// Package host describes what a node or a command uses of the machine that it runs on. The program passes OS(). The
// simulation passes a simulated machine, so it runs the same code.
package host

import (
	"context"
	"math"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/pbnjay/memory"

	"chronik.dev/chronik/internal/vfs"
)

// DialFunc opens a connection, like net.Dialer.DialContext.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Host is a machine as one process sees it. All fields are required, except IsNetworkPrivate.
type Host struct {
	// FS has the data directories, archives in directories, and plans. Configuration files, keys and certificates are
	// always read from the operating system.
	FS   vfs.FS
	Dial DialFunc
	// Lookup resolves a name, like net.Resolver.LookupNetIP.
	Lookup func(ctx context.Context, network, name string) ([]netip.Addr, error)
	// Listen returns a listener that has the method SetDeadline, like net.TCPListener.
	Listen   func(network, address string) (net.Listener, error)
	Hostname func() (string, error)
	// IsNetworkPrivate means that only the operator can open connections, so the admin endpoint needs no key. It holds
	// only in the simulation, whose operator has a machine of its own.
	IsNetworkPrivate bool
	// Now is the wall clock, which may be wrong. Durations are measured with the time package.
	Now func() time.Time
	// Memory returns how many bytes the process may use, or 0 if that is unknown.
	Memory func() int64
	// NotifyStop returns a context that ends when the process is asked to stop. A second request ends the process, and
	// so does any request after stop has been called.
	NotifyStop func(parent context.Context) (ctx context.Context, stop context.CancelFunc)
	// NotifyReload returns the requests to reload the settings, until stop is called. It is for a process that serves,
	// which from then on also survives the reader of its output.
	NotifyReload func() (requests <-chan os.Signal, stop func())
	// ReviseDisk returns the figures that the health rules see. Tests replace those of a slow or nearly full disk.
	ReviseDisk func(measured Disk) Disk
}

// Disk has the fields of condition.Disk.
type Disk struct {
	Path        string
	Free, Total int64
	FullIn      time.Duration
	SyncP99     time.Duration
}

// OS returns the machine that this process runs on. SIGINT and SIGTERM ask the process to stop, and SIGHUP to
// reload.
func OS() Host {
	return Host{
		FS:           vfs.OS,
		Dial:         (&net.Dialer{}).DialContext,
		Lookup:       net.DefaultResolver.LookupNetIP,
		Listen:       net.Listen,
		Hostname:     os.Hostname,
		Now:          time.Now,
		Memory:       usableMemory,
		ReviseDisk:   func(measured Disk) Disk { return measured },
		NotifyStop:   notifyStop,
		NotifyReload: notifyReload,
	}
}

func notifyReload() (<-chan os.Signal, func()) {
	// The runtime would otherwise end the process at the first write to a closed standard error.
	signal.Ignore(syscall.SIGPIPE)
	requests := make(chan os.Signal, 1)
	signal.Notify(requests, syscall.SIGHUP)
	return requests, func() { signal.Stop(requests) }
}

// usableMemory returns Go's memory limit. Without one, it leaves half of the machine's memory to the page cache.
func usableMemory() int64 {
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 {
		return limit
	}
	return int64(memory.TotalMemory() / 2)
}

// DialWithin opens a TCP connection, and limits the time that this may take.
func DialWithin(ctx context.Context, dial DialFunc, address string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return dial(ctx, "tcp", address)
}
