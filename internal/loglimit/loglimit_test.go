package loglimit

import (
	"log/slog"
	"strings"
	"testing"
)

// limitedLog returns a logger with a limit of two, its output, and a function that ends all windows.
func limitedLog(level slog.Level) (*slog.Logger, *strings.Builder, func()) {
	out := &strings.Builder{}
	text := slog.NewTextHandler(out, &slog.HandlerOptions{
		Level: level,
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		},
	})
	var timers []func()
	logger := newWithTimer(slog.New(text), 2, []string{"api"}, func(fn func()) { timers = append(timers, fn) })
	return logger, out, func() {
		for _, fn := range timers {
			fn()
		}
		timers = nil
	}
}

func TestLimitAppliesToEachKind(t *testing.T) {
	logger, out, endWindows := limitedLog(slog.LevelInfo)
	for i := range 5 {
		logger.Warn("failed", "api", "Fetch", "n", i)
	}
	logger.Warn("failed", "api", "Produce")
	endWindows()
	logger.Warn("failed", "api", "Fetch", "n", 5)
	want := `level=WARN msg=failed api=Fetch n=0
level=WARN msg=failed api=Fetch n=1
level=WARN msg=failed api=Produce
level=WARN msg="suppressed similar messages" message=failed count=3 api=Fetch
level=WARN msg=failed api=Fetch n=5
`
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", out, want)
	}
}

func TestSuppressedMessagesAppearAtLevelDebug(t *testing.T) {
	logger, out, _ := limitedLog(slog.LevelDebug)
	for i := range 3 {
		logger.Info("failed", "n", i)
	}
	if !strings.HasSuffix(out.String(), "level=INFO msg=failed n=1\nlevel=DEBUG msg=failed n=2\n") {
		t.Errorf("the log is\n%swant it to end with n=1 at level INFO and n=2 at level DEBUG", out)
	}
}

func TestKindsAreLimited(t *testing.T) {
	logger, out, _ := limitedLog(slog.LevelInfo)
	for i := range 2 * maxKinds {
		logger.Info("failed", "api", i)
	}
	if lines := strings.Count(out.String(), "\n"); lines != maxKinds+2 {
		t.Errorf("%d lines, want %d", lines, maxKinds+2)
	}
}
