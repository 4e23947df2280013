package endpoints

import (
	"context"
	"net"
	"sync"
	"syscall"
	"testing"

	"chronik.dev/chronik/internal/exit"
)

// The dialer opens no socket, because another program may listen at these ports.
func TestDefaultsIncludeLocalCluster(t *testing.T) {
	var dialed sync.Map
	l := &Locator{ctx: t.Context(), access: Access{Dial: func(_ context.Context, _, address string) (net.Conn, error) {
		dialed.Store(address, true)
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}}}
	if _, err := l.FindAtDefaultPort(); exit.Code(err) != exit.Unreachable {
		t.Errorf("FindAtDefaultPort returned %v with the exit code %d, want %d", err, exit.Code(err), exit.Unreachable)
	}
	for _, address := range []string{DefaultAddress, "127.0.0.1:9096", "127.0.0.1:9097"} {
		if _, ok := dialed.Load(address); !ok {
			t.Errorf("%s was not tried", address)
		}
	}
}
