package output

import (
	"strings"
	"testing"
	"unicode"

	"go.yaml.in/yaml/v4"
)

func TestYAMLEscapesUnprintableCharacters(t *testing.T) {
	for _, name := range []string{
		"a\u202eb", "a\u200bb", "\u2066", "\u00ad", "\U000e0041", "\x1b[2J", "\x7f\u009b", "\\\u202e", "é\n\t\u3000",
		strings.Repeat("long \u202e ", 50),
	} {
		var out strings.Builder
		want := map[string]string{name: name}
		if err := PrintDocument(&App{Out: &out, Format: FormatYAML}, "test", want, nil); err != nil {
			t.Fatal(err)
		}
		if strings.ContainsFunc(out.String(), func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
			t.Errorf("the YAML of %q is %q, want only printable characters", name, &out)
		}
		var read struct{ Data map[string]string }
		if err := yaml.Unmarshal([]byte(out.String()), &read); err != nil || read.Data[name] != name {
			t.Errorf("the YAML of %q is read as %q with the error %v, want the same text", name, read.Data, err)
		}
	}
}
