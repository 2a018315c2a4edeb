package identity

import (
	"errors"
	"os"
	"testing"
)

// TestIdentityIsWrittenWhenItChanges checks that server.json is written only when its contents
// change. This allows a server with a full disk to start. The test also checks that the file is
// replaced atomically.
func TestIdentityIsWrittenWhenItChanges(t *testing.T) {
	d := Dir(t.TempDir())
	id := &Server{Schema: identitySchema, ServerID: "A"}
	file := func() os.FileInfo {
		t.Helper()
		if err := d.SaveIdentity(id); err != nil {
			t.Fatal(err)
		}
		st, err := os.Stat(d.identityFile())
		if err != nil {
			t.Fatal(err)
		}
		return st
	}
	first := file()
	if !os.SameFile(first, file()) {
		t.Error("unchanged identity was rewritten")
	}
	id.Address = "10.0.0.1"
	if os.SameFile(first, file()) {
		t.Error("changed identity was written in place or not at all")
	}
	if entries, err := os.ReadDir(string(d)); err != nil || len(entries) != 1 {
		t.Errorf("directory contains %v, %v; want one file", entries, err)
	}
}

// TestClearedDirectory checks that Clear removes the files left by an init or join that failed at a
// late stage.
func TestClearedDirectory(t *testing.T) {
	d := Dir(t.TempDir())
	if err := errors.Join(d.Begin(), d.SaveIdentity(&Server{Schema: identitySchema, ServerID: "S"}), d.Clear()); err != nil {
		t.Fatal(err)
	}
	if left, err := os.ReadDir(string(d)); err != nil || len(left) > 0 {
		t.Errorf("left in the directory: %v, %v", left, err)
	}
}
