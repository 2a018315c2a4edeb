package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/volume/disks"
)

func TestRetire(t *testing.T) {
	p := paths{dir: t.TempDir()}
	data := filepath.Join(p.dir, "data")
	if err := os.WriteFile(data, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	expect := func(what string, deleteData, fails, remains bool) {
		t.Helper()
		err := errors.Join(CheckDeletable(p.dir), Retire(p.dir, deleteData))
		if _, missing := os.Stat(data); (err != nil) != fails || (missing == nil) != remains {
			t.Errorf("%s: Retire returned %v, and stat of the data returned %v", what, err, missing)
		}
	}
	lock, err := p.lock()
	if err := errors.Join(err, lock.Close()); err != nil {
		t.Fatal(err)
	}
	expect("directory of another program with a lock file", true, true, true)
	lock, err = p.lock()
	if err := errors.Join(err, os.Mkdir(p.leftovers(), 0o700)); err != nil {
		t.Fatal(err)
	}
	expect("running server", true, true, true)
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	expect("data is kept", false, false, true)
	expect("data is deleted", true, false, false)
	if _, err := os.Stat(p.dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory remains: %v", err)
	}
	expect("second run", true, false, false)
}

func TestRetireKeepsAdditionalDisks(t *testing.T) {
	p, disk := paths{dir: t.TempDir()}, t.TempDir()
	at, replica := filepath.Join(disks.MountDir(p.volumes()), "fast"), filepath.Join(disk, "replica")
	if err := errors.Join(os.MkdirAll(at, 0o700), os.WriteFile(replica, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount(disk, at, "", unix.MS_BIND, ""); errors.Is(err, unix.EPERM) {
		t.Skip("needs root")
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(at, unix.MNT_DETACH) })
	err := p.deleteAll()
	if _, missing := os.Stat(replica); err != nil || missing != nil {
		t.Errorf("deleteAll returned %v, and stat of the replica returned %v", err, missing)
	}
}
