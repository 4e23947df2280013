package textfile

import (
	"bytes"
	"encoding/pem"
	"strings"
	"testing"
	"unicode/utf16"
)

func TestPEM(t *testing.T) {
	first, second := &pem.Block{Type: "CERTIFICATE", Bytes: bytes.Repeat([]byte("one"), 50)}, &pem.Block{
		Type: "PRIVATE KEY", Bytes: bytes.Repeat([]byte("two"), 50),
	}
	text := "subject=CN = a\n" + string(pem.EncodeToMemory(first)) + string(pem.EncodeToMemory(second))
	wide := []byte{0xff, 0xfe}
	for _, u := range utf16.Encode([]rune(text)) {
		wide = append(wide, byte(u), byte(u>>8))
	}
	for name, saved := range map[string]string{
		"as it is": text, "BOM": BOM + text, "UTF-16": string(wide), "CRLF": strings.ReplaceAll(text, "\n", "\r\n"),
		"indented":              "  " + strings.ReplaceAll(text, "\n", "\n\t  "),
		"no newline at the end": strings.TrimSpace(text), "one line": strings.ReplaceAll(text, "\n", " "),
		"one line without spaces": strings.ReplaceAll(text, "\n", ""),
	} {
		got, err := NormalizePEM([]byte(saved))
		if err != nil {
			t.Errorf("%s: NormalizePEM returned %v, want no error", name, err)
			continue
		}
		a, rest := pem.Decode(got)
		b, _ := pem.Decode(rest)
		if a == nil || b == nil || a.Type != first.Type || !bytes.Equal(a.Bytes, first.Bytes) ||
			b.Type != second.Type || !bytes.Equal(b.Bytes, second.Bytes) {
			t.Errorf("%s: the normalized blocks are %v and %v, want %v and %v", name, a, b, first, second)
		}
	}
	between := strings.Index(text, "-----BEGIN PRIVATE")
	for cut := between + len(pemBegin); cut < len(text)-len("-----\n"); cut++ {
		if _, err := NormalizePEM([]byte(text[:cut])); err == nil || !strings.Contains(err.Error(), "part 2") {
			t.Fatalf("truncated at byte %d: %v", cut, err)
		}
	}
	if _, err := NormalizePEM([]byte(text[:between-10] + text[between:])); err == nil ||
		!strings.Contains(err.Error(), `part 1 ("CERTIFICATE")`) {
		t.Errorf("a part without its end: %v", err)
	}
}
