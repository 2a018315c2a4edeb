package wire

import (
	"strings"
	"testing"
	"unicode/utf8"
)

// A replica's error text must be short and valid UTF-8, because the primary stores it in the
// volume's record.
func TestErrorTextFitsInARecord(t *testing.T) {
	for _, status := range []Status{Broken, Damaged} {
		for _, payload := range []string{"\xff\xfe", strings.Repeat("€", 1<<20)} {
			if text := (Header{Status: status}).Err([]byte(payload)).Error(); !utf8.ValidString(text) || len(text) > 2048 {
				t.Errorf("status %d: got %d bytes: %.20q", status, len(text), text)
			}
		}
	}
}
