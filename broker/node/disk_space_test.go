package node

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Produce requests are rejected while the disk cannot hold the accepted records and the reserve, and are accepted again
// when it can.
func TestSpace(t *testing.T) {
	var text strings.Builder
	free, pending, checks := int64(100<<20), int64(0), 0
	s := &DiskSpace{dir: "/d", free: func() (int64, error) { checks++; return free, nil }, pending: func() int64 {
		return pending
	}, reserve: 10 << 20,
		logger: slog.New(slog.NewTextHandler(&text, nil))}
	for range 2 * spaceCheckBytes / 1024 {
		if err := s.Admit(1024); err != nil {
			t.Fatal(err)
		}
	}
	if checks != 2 {
		t.Errorf("checked %d times for %d bytes", checks, 2*spaceCheckBytes)
	}
	pending = 91 << 20
	var rejected *Error
	if err := s.Admit(spaceCheckBytes); !errors.As(err, &rejected) || rejected.Code != kerr.KafkaStorageError.Code ||
		!strings.Contains(err.Error(), "chronik.disk.reserve.bytes") {
		t.Errorf("with no space for the pending bytes: %v", err)
	}
	if err := s.Admit(1); err == nil {
		t.Error("a small append was accepted")
	}
	pending = 90 << 20
	if err := s.Admit(1); err == nil {
		t.Error("accepted at the limit, where the next append would be rejected again")
	}
	pending = 87 << 20
	if err := s.Admit(1); err != nil {
		t.Errorf("after space was freed: %v", err)
	}
	if n := strings.Count(text.String(), "\n"); n != 2 {
		t.Errorf("%d log lines:\n%s", n, &text)
	}
	s.free = func() (int64, error) { return 0, errors.New("statfs") }
	if err := s.Admit(spaceCheckBytes); err != nil {
		t.Errorf("a disk whose free space is unknown: %v", err)
	}
}
