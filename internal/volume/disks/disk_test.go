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

// mounted is the directory of a server's volumes, on a file system of its own, of 64
// MiB.
func mounted(t *testing.T) string {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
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
	d.found(d.try())
	return d
}

// What a host has is what lies where its volumes do.
func TestVolumesOnADiskOfTheirOwn(t *testing.T) {
	volumes := mounted(t)
	has, err := host.FindResources(volumes)
	if err != nil {
		t.Fatal(err)
	}
	capacity, _, err := has.Measure()
	if err != nil || capacity.GetDiskBytes() != 64<<20 {
		t.Errorf("the capacity is %v, %v", capacity, err)
	}
	if s := open(t, volumes).State().GetProblem(); s != "" {
		t.Errorf("the problem is %q", s)
	}
}

// A disk that is not mounted is not taken for an empty one.
func TestDiskThatIsNotMounted(t *testing.T) {
	volumes := mounted(t)
	d := open(t, volumes)
	if err := unix.Unmount(volumes, unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	missing := func(d *Disk) {
		t.Helper()
		if s := d.State().GetProblem(); !strings.Contains(s, "nothing is mounted there") {
			t.Errorf("the problem is %q", s)
		}
	}
	d.found(d.try())
	missing(d)
	missing(open(t, volumes))
	mount(t, volumes)
	d.found(d.try())
	missing(d) // what lies there is not known before the next start
	if s := open(t, volumes).State().GetProblem(); s != "" {
		t.Errorf("mounted again: %s", s)
	}
	if err := errors.Join(unix.Unmount(volumes, unix.MNT_DETACH), os.Remove(volumes+".mounted")); err != nil {
		t.Fatal(err)
	}
	if s := open(t, volumes).State().GetProblem(); s != "" {
		t.Errorf("without the mark: %s", s)
	}
}

func TestDiskThatCannotBeWritten(t *testing.T) {
	volumes := mounted(t)
	d := open(t, volumes)
	remount := func(flags uintptr) {
		t.Helper()
		if err := unix.Mount("none", volumes, "tmpfs", unix.MS_REMOUNT|flags, "size=64m"); err != nil {
			t.Fatal(err)
		}
		d.found(d.try())
	}
	remount(unix.MS_RDONLY)
	if s := d.State().GetProblem(); s != "it cannot be written: read-only file system" {
		t.Errorf("the problem is %q", s)
	}
	remount(0)
	if s := d.State().GetProblem(); s != "" {
		t.Errorf("the problem is %q", s)
	}
	// One without room works.
	if err := os.WriteFile(filepath.Join(volumes, "large"), make([]byte, 64<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	_ = os.RemoveAll(filepath.Join(volumes, ".try"))
	d.found(d.try())
	if s := d.State().GetProblem(); s != "" {
		t.Errorf("a full disk has the problem %q", s)
	}
}
