package recordtext

import (
	"strings"
	"testing"
)

func TestDisplay(t *testing.T) {
	deep := strings.Repeat("[", 5000) + strings.Repeat("]", 5000)
	for _, c := range []struct {
		data       []byte
		size       int // before it was cut; 0 if it is whole
		form, want string
	}{
		{nil, 0, "", "(null)"},
		{[]byte{}, 0, "", "(empty)"},
		{[]byte(`{"n":12345678901234567890}`), 0, "JSON", "{|  \"n\": 12345678901234567890|}"},
		{[]byte("a\x1b[2J\u202e\nb"), 0, "text", `a\x1b[2J\u202e|b`},
		{[]byte("\x00\x01ab"), 0, "hex", "00000000  00 01 61 62" + strings.Repeat(" ", 39) + "|..ab|"},
		{[]byte("aé")[:2], 3, "text", `a\xc3`},
		{[]byte(deep), 0, "text", deep},
	} {
		lines, form := Display(c.data, max(c.size, len(c.data)), false)
		if got := strings.Join(lines, "|"); got != c.want || form != c.form {
			t.Errorf("Display(%.40q) = %.80q as %q, want %.80q as %q", c.data, got, form, c.want, c.form)
		}
	}
}
