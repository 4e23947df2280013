package advice

import (
	"encoding/json"
	"errors"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// TestQuote checks that a shell reads each quoted word back unchanged.
func TestQuote(t *testing.T) {
	read := func(shell, word string) {
		t.Helper()
		out, err := exec.Command(shell, "-c", "printf %s "+Quote(word)).Output()
		if err != nil || string(out) != word {
			t.Errorf("%q as %s is %q, %v", word, Quote(word), out, err)
		}
	}
	for _, word := range []string{"a/b-1.log", "", "two words", "it's", "$HOME", "a;b", "*", "ü", "~"} {
		read("sh", word)
	}
	for _, word := range []string{"a\nb", "\x03\nreboot\n", "it's\\\x1b[2J", "\u009b2J1", "\u202ex", "\xff\ufffd"} {
		if strings.ContainsFunc(Quote(word), isUnprintable) {
			t.Errorf("%q: a terminal gets %q", word, Quote(word))
		}
		if _, err := exec.LookPath("bash"); err == nil {
			read("bash", word)
		}
	}
	if Quote("data/topics/t-0") != "data/topics/t-0" {
		t.Error("a plain path is quoted")
	}
}

func TestEscape(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "orders é": "orders é", "a\nb\x1b[2J": `a\nb\x1b[2J`, "\u009b\u202e": `\u009b\u202e`, "\xff": `\xff`,
		"\ufffd": "\ufffd", `a\"`: `a\"`,
	} {
		if got := Escape(text); got != want {
			t.Errorf("%q is %q, not %q", text, got, want)
		}
	}
}

// TestJSON checks that the escaped text has the same value and only printable characters.
func TestJSON(t *testing.T) {
	text, err := json.Marshal([]string{
		"plain é 日本", "\x1b[2J\x7f", "\u009b", "\u202e", "\U000e0041", "\ufffd", "a\nb", "\xff",
	})
	if err != nil {
		t.Fatal(err)
	}
	safe := EscapeJSON(text)
	var before, after []string
	if err := errors.Join(json.Unmarshal(text, &before), json.Unmarshal(safe, &after)); err != nil ||
		!slices.Equal(before, after) {
		t.Errorf("%s says %q, not %q: %v", safe, after, before, err)
	}
	if strings.ContainsFunc(string(safe), isUnprintable) || !strings.Contains(string(safe), "é 日本") {
		t.Errorf("EscapeJSON returned %q, want no unprintable characters, and \"é 日本\" unchanged", safe)
	}
	if plain := []byte("{\n}"); &EscapeJSON(plain)[0] != &plain[0] {
		t.Error("a text that is fine is copied")
	}
}
