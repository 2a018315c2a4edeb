package container_test

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

// newVolume is one that is served.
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

// A volume gets its files at first use, for its program's user, and has them when the
// container was killed and runs again.
func TestVolume(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("ls /data; cat /data/x; echo $$ >> /data/x && sync -d /data/x && echo ready; sleep 3600")
	s.User = "5:6"
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	for run := range 3 {
		c := h.run(t, s)
		eventually(t, "it has written", func() bool { return strings.Count(h.log(t, "a"), "ready") == run+1 })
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
		t.Errorf("it printed\n%s\nwant\n%s", got, want)
	}
}

// What a killed program wrote is on its volume, though it never said that it should be.
func TestKilledWithVolume(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("cat /data/x; echo kept > /data/x; echo ready; trap '' TERM; sleep 3600")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	for run := range 2 {
		c := h.run(t, s)
		eventually(t, "it has written", func() bool { return strings.Count(h.log(t, "a"), "ready") == run+1 })
		if err := c.Kill(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got := h.log(t, "a"); !strings.Contains(got, "out kept") {
		t.Errorf("its file is lost:\n%s", got)
	}
}

// A keeper that others have killed takes all with it, and what was synced is on the volume.
func TestKeeperKilledWithVolume(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("cat /data/x; echo kept > /data/x; sync -d /data/x; echo ready; while :; do echo more >> /data/y; done")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	for run := range 2 {
		c := h.run(t, s)
		eventually(t, "it has written", func() bool { return strings.Count(h.log(t, "a"), "ready") == run+1 })
		if err := unix.Kill(c.PID(), unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		wait(t, c)
	}
	if got := h.log(t, "a"); !strings.Contains(got, "out kept") {
		t.Errorf("its file is lost:\n%s", got)
	}
}

// What a guard leaves that was killed ends with the next one, also when its volume doesn't answer.
func TestGuardKilledWithVolume(t *testing.T) {
	h := newHost(t)
	device, socket := newVolume(t)
	s := shell("echo ready; while :; do echo more >> /data/y; sync -d /data/y; done")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	c := h.run(t, s)
	eventually(t, "it writes", func() bool { return strings.Contains(h.log(t, "a"), "ready") })
	device.Stall()
	device.AwaitWaiting(1)
	h.endGuard() // whose children the kernel kills
	if err := cgroup.Clean(h.groups); err != nil {
		t.Fatal(err)
	}
	wait(t, c)
}

// A volume that doesn't answer makes the program wait, and can't keep it from being ended.
func TestVolumeWaits(t *testing.T) {
	h := newHost(t)
	device, socket := newVolume(t)
	s := shell("echo a > /data/a; sync -d /data/a; echo ready; while :; do echo b >> /data/a; sync -d /data/a; done")
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	c := h.run(t, s)
	eventually(t, "it writes", func() bool { return strings.Contains(h.log(t, "a"), "ready") })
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
		t.Errorf("made without its volume: %v", err)
	}
	device.Resume()
	if exit := wait(t, h.run(t, container.Spec{Args: []string{"grep", "-q", "a", "/data/a"}, Mounts: s.Mounts})); exit.Code != 0 {
		t.Errorf("its file is gone: %+v: %s", exit, h.log(t, "a"))
	}
}
