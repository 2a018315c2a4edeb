package container_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/udev"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

// newVolume returns an in-memory volume and the NBD socket that serves it.
func newVolume(t *testing.T) (device *volumetest.MemDevice, socket string) {
	t.Helper()
	device = volumetest.New(64<<20, 1)
	socket = filepath.Join(t.TempDir(), "nbd")
	server, err := nbd.Serve(context.Background(), nbd.Options{
		Device: device, SocketPath: socket, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = device.Close()
		_ = server.Close()
	})
	return device, socket
}

// A volume is formatted for the container's user on first use, and keeps its files when the
// container is killed and restarted.
func TestVolume(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("ls /data; cat /data/x; echo $$ >> /data/x && sync -d /data/x && echo ready; sleep 3600")
	s.User = "5:6"
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	for run := range 3 {
		c := h.run(t, s)
		eventually(t, "the container has written to the volume", func() bool { return strings.Count(h.log(t, "a"), "ready") == run+1 })
		end := c.Kill
		if run == 1 {
			end = func(ctx context.Context) error { return c.Stop(ctx, 0) }
		}
		if err := end(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	want := "err cat: can't open '/data/x': No such file or directory\nout ready\nout x\nout 1\nout ready\nout x\nout 1\nout 1\nout ready\n"
	if got := h.log(t, "a"); got != want {
		t.Errorf("got log:\n%s\nwant:\n%s", got, want)
	}
}

// probeScript applies udev's rules to the device $1, with $0 as udev's runtime directory. It leaves the host unchanged.
const probeScript = `mount -t tmpfs none /run && mkdir /run/udev && mount --bind "$0" /run/udev &&
	mount -t tmpfs none /dev && mknod "/dev/$1" b $(tr : ' ' <"/sys/block/$1/dev") && udevadm test "/sys/block/$1"`

// shimDevice matches the devices that a shim has mounted itself. Its namespace also holds copies of the host's mounts.
var shimDevice = regexp.MustCompile(` / ` + runc.Dir + `/.* /dev/((?:loop|nbd)\d+) `)

func TestUdevProbesNoDeviceOfAContainer(t *testing.T) {
	if _, err := exec.LookPath("udevadm"); err != nil {
		t.Skip("needs the package udev")
	}
	_, socket := newVolume(t)
	s := shell("sleep 3600")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	mounts, err := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", newHost(t).run(t, s).PID()))
	var devices []string
	for _, match := range shimDevice.FindAllStringSubmatch(string(mounts), -1) {
		devices = append(devices, match[1])
	}
	if devices = slices.Compact(devices); len(devices) < 2 {
		t.Fatalf("found %v, want the writable layer and the volume: %v", devices, err)
	}
	withRules := t.TempDir()
	if err := udev.InstallRules(t.Context(), withRules); err != nil {
		t.Fatal(err)
	}
	for _, device := range devices {
		for runDir, want := range map[string]bool{t.TempDir(): true, withRules: false} {
			out, err := exec.Command("unshare", "--mount", "sh", "-c", probeScript, runDir, device).CombinedOutput()
			if probed := bytes.Contains(out, []byte("ID_FS_TYPE=ext4")); err != nil || probed != want {
				t.Errorf("%s: probed = %t, want %t: %v\n%s", device, probed, want, err, out)
			}
		}
	}
}

// A killed container's writes reach its volume even though it never synced them.
func TestKilledWithVolume(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("cat /data/x; echo kept > /data/x; echo ready; trap '' TERM; sleep 3600")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	for run := range 2 {
		c := h.run(t, s)
		eventually(t, "the container has written to the volume", func() bool { return strings.Count(h.log(t, "a"), "ready") == run+1 })
		if err := c.Kill(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got := h.log(t, "a"); !strings.Contains(got, "out kept") {
		t.Errorf("file was lost:\n%s", got)
	}
}

// Killing the shim externally kills the container, and synced data survives on the volume.
func TestShimKilledWithVolume(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("cat /data/x; echo kept > /data/x; sync -d /data/x; echo ready; while :; do echo more >> /data/y; done")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	for run := range 2 {
		c := h.run(t, s)
		eventually(t, "the container has written to the volume", func() bool { return strings.Count(h.log(t, "a"), "ready") == run+1 })
		if err := unix.Kill(c.PID(), unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		wait(t, c)
	}
	if got := h.log(t, "a"); !strings.Contains(got, "out kept") {
		t.Errorf("file was lost:\n%s", got)
	}
}

// After a supervisor is killed, the next supervisor cleans up its containers, even if their volumes
// are stalled.
func TestSupervisorKilledWithVolume(t *testing.T) {
	h := newHost(t)
	device, socket := newVolume(t)
	s := shell("echo ready; while :; do echo more >> /data/y; sync -d /data/y; done")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	c := h.run(t, s)
	eventually(t, "the container is writing", func() bool { return strings.Contains(h.log(t, "a"), "ready") })
	device.Stall()
	device.AwaitWaiting(1)
	h.killSupervisor() // the kernel kills its children
	if err := cgroup.Clean(h.groups); err != nil {
		t.Fatal(err)
	}
	wait(t, c)
}

// A stalled volume blocks the container, but does not prevent it from being killed.
func TestStalledVolume(t *testing.T) {
	h := newHost(t)
	device, socket := newVolume(t)
	s := shell("echo a > /data/a; sync -d /data/a; echo ready; while :; do echo b >> /data/a; sync -d /data/a; done")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	c := h.run(t, s)
	eventually(t, "the container is writing", func() bool { return strings.Contains(h.log(t, "a"), "ready") })
	device.Stall()
	device.AwaitWaiting(1)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := c.Kill(ctx); err != nil {
		t.Fatal(err)
	}
	late, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	s.ID, s.Root = "a", h.root
	if _, err := h.Create(late, s); !errors.Is(err, context.DeadlineExceeded) || !h.processes.Empty() {
		t.Errorf("Create with a stalled volume: got %v, want a timeout and no remaining process", err)
	}
	device.Resume()
	if exit := wait(t, h.run(t, container.Spec{Args: []string{"grep", "-q", "a", "/data/a"}, Mounts: s.Mounts})); exit.Code != 0 {
		t.Errorf("file was lost: %+v: %s", exit, h.log(t, "a"))
	}
}

// After Sync, a snapshot has the files that the container wrote without fsync.
func TestSync(t *testing.T) {
	h := newHost(t)
	device, socket := newVolume(t)
	s := shell("echo buffered-content >/data/buffered-name && echo ready; sleep 3600")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	c := h.run(t, s)
	eventually(t, "the container has written to the volume", func() bool { return strings.Contains(h.log(t, "a"), "ready") })
	if err := c.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"buffered-content", "buffered-name"} {
		if !bytes.Contains(device.Bytes(), []byte(want)) {
			t.Errorf("the volume lacks %q", want)
		}
	}
	if err := c.Kill(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestExitNamesFailedVolume(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("sleep 3600")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	c := h.run(t, s)
	servers := pids(t, socket)
	if len(servers) == 0 {
		t.Skip("the volume uses the kernel's NBD client, and has no process to kill")
	}
	if err := unix.Kill(servers[0], unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if exit := wait(t, c); !strings.Contains(exit.StorageFailure, "device has failed") {
		t.Errorf("exit = %+v, want the failure of the volume", exit)
	}
}
