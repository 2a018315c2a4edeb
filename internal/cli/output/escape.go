package output

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Escaper is a writer that replaces control characters with visible escapes. Every command's stdout
// and stderr pass through an Escaper. Logs, events and errors can include text from images, guests
// and containers, and that text must not send escape sequences to the operator's terminal. Piped
// output is escaped too, because it often ends up on a terminal.
type Escaper struct{ W io.Writer }

// Write implements io.Writer. It keeps no state, so a character that is split between two writes
// is escaped byte by byte.
func (e Escaper) Write(p []byte) (int, error) {
	if _, err := io.WriteString(e.W, escape(string(p), "\n\t")); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Raw returns a writer that does not escape control characters. It is for binary data, for
// interactive sessions, and for code that sends its own escape sequences. Such code must pass all
// other text through EscapeLine.
func Raw(w io.Writer) io.Writer {
	if e, ok := w.(Escaper); ok {
		return e.W
	}
	return w
}

// EscapeLine escapes all control characters, so that the text cannot forge another line.
func EscapeLine(text string) string { return escape(text, "") }

// escape replaces C0, C1 and bidirectional control characters with JSON-compatible escapes such as \u001b,
// except for the characters in the "allowed" string. It replaces each byte of invalid UTF-8 with an escape
// such as \x9b.
func escape(text, allowed string) string {
	var b strings.Builder
	b.Grow(len(text))
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		switch {
		case r == utf8.RuneError && size == 1:
			fmt.Fprintf(&b, `\x%02x`, text[0])
		case unicode.In(r, unicode.Cc, unicode.Bidi_Control) && !strings.ContainsRune(allowed, r):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteString(text[:size])
		}
		text = text[size:]
	}
	return b.String()
}
