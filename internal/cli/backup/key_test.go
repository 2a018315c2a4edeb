package backup

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestShownKeyMustBeRetyped(t *testing.T) {
	for typed, want := range map[string]bool{"": false, "yes\n": false, "AAAA\n": false, "BBB\nbbbb\n": true} {
		sess := &session.Session{In: strings.NewReader(typed), Err: io.Discard}
		if err := showKey(t.Context(), sess, "ARGON1-AAAA-BBBB"); (err == nil) != want {
			t.Errorf("typed %q: %v", typed, err)
		}
	}
}

func TestSavedKeySurvivesLostConnection(t *testing.T) {
	k := keyFlags{sess: &session.Session{Err: io.Discard}, saveTo: filepath.Join(t.TempDir(), "key")}
	if err := saveKey(k.saveTo, "key"); err != nil {
		t.Fatal(err)
	}
	k.afterCreate(io.ErrUnexpectedEOF)
	if data, err := os.ReadFile(k.saveTo); string(data) != "key\n" {
		t.Errorf("the key file has %q, %v", data, err)
	}
}
