package credential

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Renewal does not follow symlinks that were planted in the certificate directory.
func TestRenewIgnoresPlantedLinks(t *testing.T) {
	ca, err := Derive(bytes.Repeat([]byte{1}, 32), "cluster")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{KeyFile, KeyFile + ".new", CertificateFile + ".new", CAFile + ".new"} {
		t.Run(name, func(t *testing.T) {
			dir, hostKey := t.TempDir(), filepath.Join(t.TempDir(), "host.key")
			_, err := loadOrCreateKey(hostKey)
			before, readErr := os.ReadFile(hostKey)
			if err := errors.Join(err, readErr, os.Chmod(hostKey, 0o600), os.Symlink(hostKey, filepath.Join(dir, name))); err != nil {
				t.Fatal(err)
			}
			if _, err := ca.Renew(dir, Owner{App: "web", Instance: 1}, time.Now()); err != nil {
				t.Fatal(err)
			}
			if after, err := os.ReadFile(hostKey); err != nil || !bytes.Equal(before, after) {
				t.Errorf("the host's file was overwritten (read error: %v)", err)
			}
			if info, err := os.Lstat(filepath.Join(dir, KeyFile)); err != nil || !info.Mode().IsRegular() {
				t.Errorf("the host's key was certified (stat error: %v)", err)
			}
		})
	}
}
