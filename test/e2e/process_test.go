package e2e_test

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// daemonIsKilled kills the daemon. The supervisor restarts it, and the guest notices only a disk
// stall.
func daemonIsKilled(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	boot, guest := lastBoot(t, w), guestPIDs(t, home)

	for range 3 {
		before, err := home.PIDs(devcluster.Daemon)
		must(t, err)
		must(t, home.Kill(t.Context(), devcluster.Daemon))
		c.Eventually("the supervisor restarts the daemon", func() bool {
			now, err := home.PIDs(devcluster.Daemon)
			return err == nil && len(now) == 1 && now[0] != before[0]
		})
		awaitCount(c, w, 5)
	}
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
	if now := guestPIDs(t, home); !slices.Equal(now, guest) {
		t.Errorf("guest PIDs changed from %v to %v", guest, now)
	}
	c.Healthy(home, machine)
}

// supervisorIsKilled kills the supervisor. The guests and the daemon must not outlive the
// supervisor, because nothing would fence them when the server's lease expires.
func supervisorIsKilled(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	other := c.Other(home.Name)
	w := c.Watch(port, other)
	awaitCount(c, w, 5)
	must(t, home.Kill(t.Context(), devcluster.Supervisor))
	awaitExclusiveFailover(t, c, home)
	c.Running(other, machine, home.Name)
	awaitCount(c, w, 5)
	awaitSingleGuest(c)
	must(t, home.Start(t.Context()))
}

// daemonHangs pauses the daemon for longer than the lease. The supervisor must fence the guest
// before the machine starts on another server.
func daemonHangs(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	hangs(t, c, home, devcluster.Daemon)
}

// supervisorHangs pauses the supervisor, which cuts the server off from the cluster. Because the
// supervisor cannot fence the guest, the daemon must do so before the machine starts on another
// server.
func supervisorHangs(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	hangs(t, c, home, devcluster.Supervisor)
}

func hangs(t *testing.T, c *harness.Cluster, home *devcluster.Server, part devcluster.Part) {
	other := c.Other(home.Name)
	w := c.Watch(port, other)
	awaitCount(c, w, 5)
	must(t, home.Pause(t.Context(), part))
	awaitExclusiveFailover(t, c, home)
	c.Running(other, machine, home.Name)
	awaitCount(c, w, 5)
	must(t, home.Resume())
	c.Healthy(other, machine)
	awaitSingleGuest(c)
	awaitCount(c, w, 5)
}

// serverPauses pauses a whole server, including its supervisor and guest, for longer than the
// lease, and then resumes it. Its guest must not write to the volume, which has a new primary by
// then.
func serverPauses(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	other := c.Other(home.Name)
	w := c.Watch(port, other)
	awaitCount(c, w, 5)
	must(t, home.Pause(t.Context()))
	c.Running(other, machine, home.Name)
	awaitCount(c, w, 5)
	must(t, home.Resume())
	awaitSingleGuest(c)
	c.Healthy(other, machine)
	awaitCount(c, w, 5)
}

// serverStops shuts a server down gracefully, as on a host reboot. Its machine migrates without
// restarting, and the server accepts machines again once it is back.
func serverStops(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	other := c.Other(home.Name)
	w := c.Watch(port, other)
	awaitCount(c, w, 5)
	boot := lastBoot(t, w)
	must(t, home.Stop(t.Context()))
	if on := c.Running(other, machine, home.Name); on == home.Name {
		t.Errorf("the machine is still on %s", on)
	}
	awaitCount(c, w, 5)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
	must(t, home.Start(t.Context()))
	c.Eventually(home.Name+" accepts machines again", func() bool {
		list, err := c.API(other).Servers.ListServers(t.Context(), &argonv1.ListServersRequest{})
		must(t, err)
		for _, v := range list.GetServers() {
			if v.GetServer().GetMeta().GetName() == home.Name {
				return v.GetServer().GetDrain() == nil
			}
		}
		return false
	})
}

// When the only server stops, its guest is shut down gracefully instead of being killed, and the
// machine starts again with the server.
func TestSingleServerShutdown(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 1})
	home := startCounter(t, c, "1")
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	boot := lastBoot(t, w)
	con := c.Console(home, machine)
	con.Expect("boot, counter was 0")
	must(t, home.Stop(t.Context()))
	// The expected text is the kernel's last message in a clean shutdown. A killed guest prints
	// nothing.
	con.Expect("reboot: Power down")
	log, err := os.ReadFile(home.LogPath())
	must(t, err)
	// The guest exited before the daemon did, so it was not killed.
	asked, ended, left := strings.Index(string(log), "shutting down remaining machines"),
		strings.Index(string(log), "process exited"), strings.Index(string(log), "no longer cluster leader")
	if asked < 0 || ended < asked || left < ended {
		t.Errorf("the guest was not shut down:\n%s", log)
	}
	must(t, home.Start(t.Context()))
	c.Eventually("the machine starts again", func() bool {
		r, ok := w.Last()
		return ok && r.Boot != boot
	})
	awaitCount(c, w, 5)
}

// A migration that is too slow must not use up the time in which a stopping server can shut its guest down.
func TestStopDuringSlowMigration(t *testing.T) {
	harness.NeedRoot(t)
	settings := &argonv1.Settings{Lease: durationpb.New(15 * time.Second)}
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Settings: settings})
	home := startCounter(t, c, "3")
	other := c.Other(home.Name)
	w := c.Watch(port, other)
	awaitCount(c, w, 5)
	c.Healthy(other, machine)
	con := c.Console(home, machine)
	con.Expect("count")
	throttle := "-n " + home.Namespace() + " qdisc add dev eth0 root tbf rate 4mbit burst 128k latency 50ms"
	must(t, exec.Command("tc", strings.Fields(throttle)...).Run())
	must(t, home.Stop(t.Context()))
	con.Expect("reboot: Power down")
	if len(c.Events(other, "machine-stopped", time.Time{})) == 0 {
		t.Error("the server has not reported that the machine stopped")
	}
	aborted := c.Events(other, "machine-migration-failed", time.Time{})
	if len(aborted) == 0 || !strings.Contains(aborted[0].GetMessage(), "machine is stopping") {
		t.Fatalf("the migration was not aborted for a shutdown: %v", aborted)
	}
	c.Running(other, machine, home.Name)
	awaitBoot(c, w, 2)
}

// guestIsKilled kills only QEMU. The machine restarts on the same server.
func guestIsKilled(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	boot := lastBoot(t, w)
	must(t, home.Kill(t.Context(), devcluster.Guests))
	c.Eventually("the guest boots again", func() bool {
		s, _ := w.Last()
		return s.Boot != boot
	})
	awaitCount(c, w, 5)
	if on := c.Running(home, machine); on != home.Name {
		t.Errorf("the machine moved to %s", on)
	}
}

func guestPIDs(t *testing.T, s *devcluster.Server) []int {
	t.Helper()
	pids, err := s.PIDs(devcluster.Guests)
	must(t, err)
	return pids
}

// executingGuests returns a server's guests, except those that are frozen.
func executingGuests(t *testing.T, s *devcluster.Server) []devcluster.Guest {
	t.Helper()
	guests, err := s.Guests()
	must(t, err)
	return harness.Executing(guests)
}
