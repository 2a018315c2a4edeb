package disks

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host"
)

// mounted returns a volumes directory on its own 64 MiB file system.
func mounted(t *testing.T) string {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("requires root to mount a file system")
	}
	volumes := filepath.Join(t.TempDir(), "volumes")
	if err := os.Mkdir(volumes, 0o700); err != nil {
		t.Fatal(err)
	}
	mount(t, volumes)
	t.Cleanup(func() { _ = unix.Unmount(volumes, unix.MNT_DETACH) })
	return volumes
}

func mount(t *testing.T, volumes string) {
	t.Helper()
	if err := unix.Mount("none", volumes, "tmpfs", 0, "size=64m"); err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, volumes string) *Disk {
	t.Helper()
	d, err := OpenDisk(volumes, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	d.recordProbe(d.probe())
	return d
}

// The host's disk capacity is that of the file system that holds its volumes.
func TestVolumesOnSeparateFileSystem(t *testing.T) {
	volumes := mounted(t)
	has, err := host.FindResources(volumes)
	if err != nil {
		t.Fatal(err)
	}
	capacity, _, err := has.Measure()
	if err != nil || capacity.GetDiskBytes() != 64<<20 {
		t.Errorf("capacity = %v, %v", capacity, err)
	}
	if s := open(t, volumes).State().GetProblem(); s != "" {
		t.Errorf("unexpected problem %q", s)
	}
}

// An unmounted disk is not mistaken for an empty one.
func TestUnmountedDisk(t *testing.T) {
	volumes := mounted(t)
	d := open(t, volumes)
	if err := unix.Unmount(volumes, unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	missing := func(d *Disk) {
		t.Helper()
		if s := d.State().GetProblem(); !strings.Contains(s, "no longer mounted") {
			t.Errorf("problem = %q", s)
		}
	}
	d.recordProbe(d.probe())
	missing(d)
	missing(open(t, volumes))
	mount(t, volumes)
	d.recordProbe(d.probe())
	missing(d) // The disk's contents are unknown until the next start.
	if s := open(t, volumes).State().GetProblem(); s != "" {
		t.Errorf("problem after remount: %s", s)
	}
	if err := errors.Join(unix.Unmount(volumes, unix.MNT_DETACH), os.Remove(volumes+".mounted")); err != nil {
		t.Fatal(err)
	}
	if s := open(t, volumes).State().GetProblem(); s != "" {
		t.Errorf("problem after deleting the marker: %s", s)
	}
}

func TestReadOnlyDisk(t *testing.T) {
	volumes := mounted(t)
	d := open(t, volumes)
	remount := func(flags uintptr) {
		t.Helper()
		if err := unix.Mount("none", volumes, "tmpfs", unix.MS_REMOUNT|flags, "size=64m"); err != nil {
			t.Fatal(err)
		}
		d.recordProbe(d.probe())
	}
	remount(unix.MS_RDONLY)
	if s := d.State().GetProblem(); s != "the disk cannot be written: read-only file system" {
		t.Errorf("problem = %q", s)
	}
	remount(0)
	if s := d.State().GetProblem(); s != "" {
		t.Errorf("unexpected problem %q", s)
	}
	// A full disk is still healthy.
	if err := os.WriteFile(filepath.Join(volumes, "large"), make([]byte, 64<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	_ = os.RemoveAll(filepath.Join(volumes, ".try"))
	d.recordProbe(d.probe())
	if s := d.State().GetProblem(); s != "" {
		t.Errorf("full disk has problem %q", s)
	}
}
