package output

import (
	"testing"
)

func TestClip(t *testing.T) {
	for text, want := range map[string]string{"short": "short", "ten letter": "ten lett…", "äöüäöüäöüäöü": "äöüäöüäö…"} {
		if got := clip(text, 10); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}
