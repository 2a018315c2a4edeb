package guestfiles

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

func TestGuestDirectoryIsReclaimed(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to change owners")
	}
	dirs := Dirs{RunDir: t.TempDir()}
	dir := dirs.Guest("m-1")
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.Chown(dir, 12345, 12345), os.Chmod(dir, 0o777)); err != nil {
		t.Fatal(err)
	}
	if _, err := dirs.Make("m-1"); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(dir)
	if err != nil {
		t.Fatal(err)
	}
	if uid := info.Sys().(*syscall.Stat_t).Uid; uid != 0 || info.Mode().Perm() != 0o700 {
		t.Errorf("got owner %d and mode %v, want root and 0700", uid, info.Mode())
	}
}

func TestGuestDirs(t *testing.T) {
	d := Dirs{Dir: t.TempDir(), RunDir: t.TempDir()}
	dir, err := d.Make("M-1")
	if err != nil {
		t.Fatal(err)
	}
	if again, err := d.Make("M-1"); err != nil || again != dir {
		t.Errorf("second Make = %s, %v", again, err)
	}
	if err := os.WriteFile(filepath.Join(dir, "console.log"), append(bytes.Repeat([]byte("x"), maxRetainedConsoleBytes), "the end"...), 0o600); err != nil {
		t.Fatal(err)
	}
	d.Remove("M-1", "M")
	if kept := d.Scan(nil); !slices.Equal(kept, []string{"M"}) {
		t.Errorf("retained machines = %v, want [M]", kept)
	}
	if log, err := d.ConsoleLog("M"); err != nil || len(log) != maxRetainedConsoleBytes || !bytes.HasSuffix(log, []byte("xthe end")) {
		t.Errorf("retained console log: %d bytes, error %v", len(log), err)
	}
	d.Remove("M-2", "M") // This guest has no console output.
	d.Forget("M")
	if kept := d.Scan(nil); len(kept) != 0 {
		t.Errorf("retained machines after Forget = %v, want none", kept)
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("stat after Remove: %v, want a not-exist error", err)
	}
}
