package target_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/backendtest"
)

func directoryTarget(_ testing.TB, dir string) backendtest.Target {
	return backendtest.Target{Spec: &argonv1.BackupTargetSpec{Url: dir}}
}

func TestDirectory(t *testing.T) {
	t.Parallel()
	testFileTree(t, directoryTarget)
	dir, outside := filepath.Join(t.TempDir(), "repo"), t.TempDir()
	at := directoryTarget(t, dir)
	b := open(t, at)
	create(t, b)
	for _, name := range []string{".", "tmp", "config"} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Mode()&0o077 != 0 {
			t.Errorf("%s is not private: %v", name, err)
		}
	}
	must(t, unix.Mkfifo(filepath.Join(dir, "fifo"), 0o600))
	_, err := b.Get(t.Context(), "fifo", 1, nil)
	expectError(t, err, fs.ErrNotExist)
	must(t, os.Symlink(outside, filepath.Join(dir, "link")))
	must(t, os.WriteFile(filepath.Join(outside, "file"), nil, 0o600))
	if b.Delete(t.Context(), "link/file") == nil {
		t.Error("Delete followed a symbolic link out of the directory")
	}
	at.Credentials = "hunter2"
	expectOpenError(t, at, "takes no credentials")
}

func TestSFTP(t *testing.T) {
	t.Parallel()
	testFileTree(t, func(t testing.TB, dir string) backendtest.Target { return backendtest.SFTP(t, dir) })
	t.Run("network faults", func(t *testing.T) { testNetworkFaults(t, backendtest.SFTP(t, t.TempDir())) })
	t.Run("append-only", func(t *testing.T) { testAppendOnly(t, backendtest.SFTP(t, t.TempDir(), "-P", "remove,rmdir")) })
}

func TestSFTPLogin(t *testing.T) {
	t.Parallel()
	at := backendtest.SFTP(t, t.TempDir())
	expectOpenError(t, backendtest.Target{Spec: at.Spec}, "missing credentials")
	expectOpenError(t, backendtest.Target{Spec: at.Spec, Credentials: "hunter2"}, "permission denied")
	expectOpenError(t, backendtest.Target{Spec: at.Spec, Credentials: "PRIVATE KEY hunter2"}, "invalid private key")
	for _, at.Spec.HostKey = range at.HostKeys {
		open(t, at)
	}
	for _, at.Spec.HostKey = range []string{"", "SHA256:" + strings.Repeat("A", 43)} {
		expectOpenError(t, at, at.HostKeys[0])
	}
}

func testFileTree(t *testing.T, serve func(t testing.TB, dir string) backendtest.Target) {
	testTarget(t, func(t *testing.T) backendtest.Target { return serve(t, filepath.Join(t.TempDir(), "repo")) })
	t.Run("unmounted", func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "repo")
		expectOpenError(t, serve(t, dir+"/below"), "mounted")
		testUnmounted(t, open(t, serve(t, dir)), dir)
	})
	t.Run("full", func(t *testing.T) {
		dir := t.TempDir()
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=10m"); err != nil {
			t.Skipf("mount a tmpfs: %v", err)
		}
		t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
		r, _ := create(t, open(t, serve(t, dir)))
		old, _ := backUpRandom(t, r, 0)
		id, data := backUpRandom(t, r, 0)
		expectError(t, os.WriteFile(filepath.Join(dir, "filler"), data, 0o600), unix.ENOSPC)
		_, err := backUp(t, r, backendtest.Random(3<<20), 0)
		expectError(t, err, backend.ErrFull)
		expectPrune(t, r, old)
		_, err = backUp(t, r, backendtest.Random(1<<20), 0)
		must(t, err)
		expectRestore(t, r, id, data)
	})
}

func testUnmounted(t *testing.T, b backend.Backend, dir string) {
	ctx := t.Context()
	if b.Put(ctx, "chunks/00/a", nil) == nil {
		t.Error("a chunk created the repository's directory")
	}
	create(t, b)
	must(t, os.Rename(dir, dir+".away"))
	for _, state := range []string{"missing", "empty"} {
		_, err := b.Get(ctx, "config", 100, nil)
		for i, err := range []error{err, b.Put(ctx, "chunks/00/a", nil), b.List(ctx, "backups", nil), b.Delete(ctx, "backups/a")} {
			if err == nil || errors.Is(err, fs.ErrNotExist) {
				t.Errorf("request %d with the directory %s: %v", i, state, err)
			}
		}
		must(t, os.MkdirAll(dir, 0o700))
	}
	must(t, unix.Rename(dir+".away", dir))
	must(t, b.Put(ctx, "chunks/00/a", nil))
}
