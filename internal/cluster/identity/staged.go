package identity

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"
)

// This file atomically replaces a server's identity files. The new files are written to a staging
// directory, and a single rename of that directory commits the change. The new files are then moved
// into place, replacing the old files. After a crash, that move is repeated until it completes.

// committedDir returns the directory that holds the server's new identity files after their
// replacement has been committed, until they are moved into place.
func (d Dir) committedDir() string { return d.Path("settling") }

// identityParts returns the files and directories that make up a server's identity.
func (d Dir) identityParts() []string {
	return []string{"etcd", "keys", "ca.pem", "server.pem", "server.key", successionFile, "superseded", "server.json"}
}

// Write atomically replaces a file in the directory.
func (d Dir) Write(name string, data []byte, mode os.FileMode) error {
	if err := renameio.WriteFile(d.Path(name), data, mode); err != nil {
		return fmt.Errorf("write to data directory: %w", err)
	}
	return nil
}

// CommitStaged replaces the server's identity files with those in the staging directory. It returns
// the directory to which the old files were moved, or an empty string if the server had no
// identity.
func (d Dir) CommitStaged(staged Dir, now time.Time) (kept string, err error) {
	for ; kept == "" || Exists(d.Path(kept)); now = now.Add(time.Second) { // The clock may not have advanced since the last time.
		kept = "before-" + now.UTC().Format(TimeFormat)
	}
	if err := staged.Write("kept", []byte(kept), 0o600); err != nil {
		return "", err
	}
	if err := staged.Sync(); err != nil {
		return "", err
	}
	if err := os.Rename(string(staged), d.committedDir()); err != nil {
		return "", fmt.Errorf("install new server identity: %w", err)
	}
	if err := d.Sync(); err != nil {
		return "", err
	}
	if err := d.ResumeStaged(); err != nil {
		return "", err
	}
	if os.Remove(d.Path(kept)) == nil { // This succeeds only if the directory is empty.
		return "", nil
	}
	return d.Path(kept), nil
}

// ResumeStaged finishes a committed replacement of the server's identity files, by moving the new
// files into place. It does nothing if no replacement is pending.
func (d Dir) ResumeStaged() error {
	from := Dir(d.committedDir())
	name, err := os.ReadFile(from.Path("kept"))
	if errors.Is(err, os.ErrNotExist) {
		return d.removeCommitted()
	}
	if err != nil {
		return fmt.Errorf("read staged server identity: %w", err)
	}
	if Exists(from.Path("cleared")) {
		return d.installCommitted(from)
	}
	kept := Dir(d.Path(filepath.Base(string(name))))
	if err := os.MkdirAll(string(kept), 0o700); err != nil {
		return fmt.Errorf("back up old server identity: %w", err)
	}
	for _, part := range d.identityParts() {
		if Exists(d.Path(part)) && !Exists(kept.Path(part)) {
			if err := os.Rename(d.Path(part), kept.Path(part)); err != nil {
				return fmt.Errorf("back up old server identity: %w", err)
			}
		}
	}
	// The "cleared" marker file records that no old file remains. The new files are moved only
	// after it is written.
	if err := errors.Join(kept.Sync(), d.Sync(), renameio.WriteFile(from.Path("cleared"), nil, 0o600)); err != nil {
		return fmt.Errorf("back up old server identity: %w", err)
	}
	return d.installCommitted(from)
}

func (d Dir) installCommitted(from Dir) error {
	for _, part := range d.identityParts() {
		if Exists(from.Path(part)) {
			if err := os.Rename(from.Path(part), d.Path(part)); err != nil {
				return fmt.Errorf("install new server identity: %w", err)
			}
		}
	}
	if err := d.Sync(); err != nil {
		return err
	}
	// The file named "kept" marks the identity replacement as unfinished. Remove that file before
	// the rest of the directory, because removing the directory may be interrupted.
	if err := os.Remove(from.Path("kept")); err != nil {
		return fmt.Errorf("install new server identity: %w", err)
	}
	return errors.Join(from.Sync(), d.removeCommitted())
}

func (d Dir) removeCommitted() error {
	if err := os.RemoveAll(d.committedDir()); err != nil {
		return fmt.Errorf("install new server identity: %w", err)
	}
	return nil
}
