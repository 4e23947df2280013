package output

import (
	"context"
	"io"
	"strings"

	"chronik.dev/chronik/internal/advice"
)

// SetScope records the flags with which the user selected a cluster and credentials, in the App that ctx carries. It
// returns a context that carries them for advice.FromContext.
func SetScope(ctx context.Context, scope advice.Scope) context.Context {
	if a, ok := ctx.Value(appKey{}).(*App); ok {
		a.Advice = scope

	}
	return advice.NewContext(ctx, scope)
}

// WithSuggestions wraps a writer for text that may suggest commands, and adds the flags from SetScope to them.
// The text of Printer and PrintDocument is already wrapped.
func (a *App) WithSuggestions(w io.Writer) io.Writer { return suggestionWriter{w, a} }

type suggestionWriter struct {
	io.Writer
	app *App
}

func (w suggestionWriter) Write(text []byte) (int, error) {
	if w.app.Advice == (advice.Scope{}) {
		return w.Writer.Write(text)
	}
	lines := strings.Split(string(text), "\n")
	for i, line := range lines {
		if strings.Contains(line, "chronik ") && advice.Escape(line) == line {
			lines[i] = w.app.Advice.Complete(line)
		}
	}
	if _, err := io.WriteString(w.Writer, strings.Join(lines, "\n")); err != nil {
		return 0, err
	}
	return len(text), nil
}
