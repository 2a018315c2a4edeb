package admission

import (
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestTokenRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		tok := NewToken([32]byte(rapid.SliceOfN(rapid.Byte(), 32, 32).Draw(t, "fingerprint")))
		got, err := ParseToken("  " + tok.String() + "\n")
		if err != nil || got.String() != tok.String() {
			t.Fatalf("ParseToken(%s) = %s, %v", tok, got, err)
		}
	})
}

func FuzzParseToken(f *testing.F) {
	f.Add(NewToken([32]byte{1}).String())
	f.Add("argon1...")
	f.Add("argon1.0000A00000.00000000000000000000000000000000.0000000000000000000000000000000000000000000")
	f.Add("argon1.0000000000.0000000000000000\n0000000000000000.0000000000000000000000000000000000000000000")
	f.Fuzz(func(t *testing.T, text string) {
		tok, err := ParseToken(text)
		if err == nil && tok.String() != strings.TrimSpace(text) {
			t.Errorf("%q was parsed as %s", text, tok)
		}
	})
}
