package advice

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Quote quotes a path or name as one word of a POSIX shell. Unprintable characters are escaped, because when
// pasted into a terminal they could end the line and start another command. Commands are built as a Step, which
// calls Quote.
func Quote(word string) string {
	// No argument can contain a NUL byte. A shell would truncate the word there, and it could then name something else.
	word = strings.ReplaceAll(word, "\x00", `\x00`)
	if strings.ContainsFunc(word, isUnprintable) {
		return quoteBytes(word)
	}
	if word != "" && !strings.ContainsFunc(word, func(r rune) bool {
		return !strings.ContainsRune("/._-+:@%,=", r) && (r < '0' || r > '9') && (r < 'a' || r > 'z') &&
			(r < 'A' || r > 'Z')
	}) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// isUnprintable reports whether a character is invalid or not printable.
func isUnprintable(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }

// Escape replaces unprintable characters with escapes, so that a name chosen by a client stays on one line
// and is fully visible in a terminal.
func Escape(text string) string {
	if !strings.ContainsFunc(text, isUnprintable) {
		return text
	}
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		if isUnprintable(r) {
			b.WriteString(strings.Trim(strconv.Quote(text[:size]), `"`))
		} else {
			b.WriteString(text[:size])
		}
		text = text[size:]
	}
	return b.String()
}

// quoteBytes quotes a word that contains unprintable characters, using the $'...' syntax of POSIX.1-2024. A single
// quote is written in octal, so that the word also remains one word in a shell that lacks this syntax.
func quoteBytes(word string) string {
	quoted := []byte("$'")
	for len(word) > 0 {
		r, size := utf8.DecodeRuneInString(word)
		switch {
		case isUnprintable(r) || r == '\'':
			for _, c := range []byte(word[:size]) {
				quoted = fmt.Appendf(quoted, `\%03o`, c)
			}
		case r == '\\':
			quoted = append(quoted, '\\', byte(r))
		default:
			quoted = append(quoted, word[:size]...)
		}
		word = word[size:]
	}
	return string(append(quoted, '\''))
}
