package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
)

func TestGuestDirectoryIsReclaimed(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to change owners")
	}
	dirs := guestDirs{paths{runDir: t.TempDir()}}
	dir := dirs.machine("m-1")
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

func TestUnpackImageObeysSetting(t *testing.T) {
	files := t.TempDir()
	if err := os.WriteFile(filepath.Join(files, "zeros"), make([]byte, 2<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "image")
	_, err := unpackImage(t.Context(), files, dir, t.TempDir(), &argonv1.Settings{MaxUnpackedImageBytes: 1 << 20})
	if !errors.Is(err, rootfs.ErrTooLarge) || !strings.Contains(err.Error(), "--max-unpacked-image") {
		t.Errorf("got %v, want ErrTooLarge and the name of the setting", err)
	}
	if _, err := unpackImage(t.Context(), files, dir, t.TempDir(), nil); err != nil {
		t.Errorf("with the default limit: %v", err)
	}
}
