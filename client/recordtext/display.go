package recordtext

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"strings"
	"unicode/utf8"

	"chronik.dev/chronik/internal/advice"
)

// maxIndentDepth limits the nesting of JSON that is indented, because the result grows with the square of the depth.
const maxIndentDepth = 32

// isText reports whether bytes are UTF-8 without NUL. They may have been cut within a character.
func isText(b []byte, isCut bool) bool {
	for n := 1; isCut && n < utf8.UTFMax && len(b) > 0 && !utf8.Valid(b); n++ {
		b = b[:len(b)-1]
	}
	return utf8.Valid(b) && bytes.IndexByte(b, 0) < 0
}

// Preview returns a key or a value as one printable line. size is its length before it was cut.
func Preview(b []byte, size int) string {
	switch {
	case b == nil:
		return "(null)"
	case size == 0:
		return "(empty)"
	case isText(b, size > len(b)):
		return advice.Escape(string(b))
	}
	return "0x" + hex.EncodeToString(b)
}

// Display returns a key or a value as printable lines, and the name of the form: JSON is indented, and binary data is a
// hex dump. size is the length before it was cut. asHex selects the hex dump for any data.
func Display(b []byte, size int, asHex bool) (lines []string, form string) {
	text := string(b)
	form = "text"
	var indented bytes.Buffer
	switch {
	case size == 0:
		return []string{Preview(b, size)}, ""
	case asHex || !isText(b, size > len(b)):
		text = strings.TrimSuffix(hex.Dump(b), "\n")
		form = "hex"
	case size == len(b) && NestingDepth(b) > 0 && NestingDepth(b) <= maxIndentDepth &&
		json.Indent(&indented, b, "", "  ") == nil:
		text = indented.String()
		form = "JSON"
	}
	for line := range strings.SplitSeq(text, "\n") {
		lines = append(lines, advice.Escape(line))
	}
	return lines, form
}

// NestingDepth returns how deeply the objects and arrays of a JSON text are nested.
func NestingDepth(b []byte) (deepest int) {
	depth := 0
	inString := false
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '{' || c == '[':
			depth++
			deepest = max(deepest, depth)
		case c == '}' || c == ']':
			depth--
		}
	}
	return deepest
}
