package identity

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"
)

// This file: a server's directory gets another identity in one step. What is new is
// made in a directory of its own; one rename decides that it counts; then its parts
// take the places of the old ones, which is done again after a crash until it is
// done.

// settled is where what counts from now on is until it is in its place.
func (d Dir) settled() string { return d.Path("settling") }

// identityParts are what makes a server who it is.
func (d Dir) identityParts() []string {
	return []string{"etcd", "keys", "ca.pem", "server.pem", "server.key", successionFile, "superseded", "server.json"}
}

// Write atomically replaces a file in the directory.
func (d Dir) Write(name string, data []byte, mode os.FileMode) error {
	if err := renameio.WriteFile(d.Path(name), data, mode); err != nil {
		return fmt.Errorf("write to the server's directory: %w", err)
	}
	return nil
}

// CommitStaged lets a staged identity count. What was there before is kept in the
// directory whose name it returns; empty: there was nothing.
func (d Dir) CommitStaged(staged Dir, now time.Time) (kept string, err error) {
	kept = "before-" + now.UTC().Format(TimeFormat)
	if err := staged.Write("kept", []byte(kept), 0o600); err != nil {
		return "", err
	}
	if err := staged.Sync(); err != nil {
		return "", err
	}
	if err := os.Rename(string(staged), d.settled()); err != nil {
		return "", fmt.Errorf("take the new identity: %w", err)
	}
	if err := d.Sync(); err != nil {
		return "", err
	}
	if err := d.ResumeStaged(); err != nil {
		return "", err
	}
	if os.Remove(d.Path(kept)) == nil { // it goes only if it is empty
		return "", nil
	}
	return d.Path(kept), nil
}

// ResumeStaged puts the parts of an identity that counts in their places, if there
// is one.
func (d Dir) ResumeStaged() error {
	from := Dir(d.settled())
	name, err := os.ReadFile(from.Path("kept"))
	if errors.Is(err, os.ErrNotExist) {
		return d.removeSettled()
	}
	if err != nil {
		return fmt.Errorf("read which identity counts: %w", err)
	}
	if Exists(from.Path("cleared")) {
		return d.placeSettled(from)
	}
	kept := Dir(d.Path(filepath.Base(string(name))))
	if err := os.MkdirAll(string(kept), 0o700); err != nil {
		return fmt.Errorf("keep the old identity: %w", err)
	}
	for _, part := range d.identityParts() {
		if Exists(d.Path(part)) && !Exists(kept.Path(part)) {
			if err := os.Rename(d.Path(part), kept.Path(part)); err != nil {
				return fmt.Errorf("keep the old identity: %w", err)
			}
		}
	}
	// Only then the new: from here on nothing in the directory is an old part.
	if err := errors.Join(kept.Sync(), d.Sync(), renameio.WriteFile(from.Path("cleared"), nil, 0o600)); err != nil {
		return fmt.Errorf("keep the old identity: %w", err)
	}
	return d.placeSettled(from)
}

func (d Dir) placeSettled(from Dir) error {
	for _, part := range d.identityParts() {
		if Exists(from.Path(part)) {
			if err := os.Rename(from.Path(part), d.Path(part)); err != nil {
				return fmt.Errorf("take the new identity: %w", err)
			}
		}
	}
	if err := d.Sync(); err != nil {
		return err
	}
	// First what says that there is something to do, as the rest may stay halfway.
	if err := os.Remove(from.Path("kept")); err != nil {
		return fmt.Errorf("take the new identity: %w", err)
	}
	return errors.Join(from.Sync(), d.removeSettled())
}

func (d Dir) removeSettled() error {
	if err := os.RemoveAll(d.settled()); err != nil {
		return fmt.Errorf("take the new identity: %w", err)
	}
	return nil
}
