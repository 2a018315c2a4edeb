package app

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyOlderContainersSeeTheDaemonsSockets(t *testing.T) {
	for _, older := range []bool{false, true} {
		guestDir := t.TempDir()
		if older {
			if err := os.Mkdir(filepath.Join(guestDir, "argon"), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 { // The next daemon must choose the same directories.
			if dir, socketDir, err := makeServiceDirs(guestDir); err != nil || (dir == socketDir) != older {
				t.Errorf("older = %t: got %s and %s, %v", older, dir, socketDir, err)
			}
		}
	}
}
