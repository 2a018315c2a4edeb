package e2e_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// Every daemon is restarted in turn while a guest writes, both gracefully, as in an upgrade, and
// with SIGKILL. The guest keeps its process and uptime, and its console and published port
// reconnect automatically.
func TestRollingDaemonRestart(t *testing.T) {
	t.Parallel()
	// A killed daemon must return within the lease, so use a long one for slow hosts.
	c := harness.Up(t, devcluster.Options{Servers: 3, Settings: &argonv1.Settings{Lease: durationpb.New(30 * time.Second)}})
	home := startCounter(t, c, "2")
	other := c.Other(home.Name)
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 5)
	boot, guest := lastBoot(t, w), guestPIDs(t, home)
	con := c.Console(other, machine)
	con.Expect("boot, counter was 0")

	for how, restart := range map[string]func(*devcluster.Server) error{
		"graceful": func(s *devcluster.Server) error { return s.Reload() },
		"killed":   func(s *devcluster.Server) error { return s.Kill(t.Context(), devcluster.Daemon) },
	} {
		for _, s := range c.Servers() {
			c.Healthy(other, machine)
			c.ReplaceDaemon(s, restart)
			awaitCount(c, w, 10)
			r, _ := w.Last()
			t.Logf("%s, %s: the longest stall so far is %v", s.Name, how, r.Stall)
		}
	}
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
	if now := guestPIDs(t, home); !slices.Equal(now, guest) {
		t.Errorf("guest PIDs changed from %v to %v", guest, now)
	}
	// A server's log can be read from any other server, and it includes daemon exits.
	if log := c.Argon(other, "logs", home.Name, "-n", "0"); !strings.Contains(log, "daemon exited") || !strings.Contains(log, "msg=serving") {
		t.Errorf("the log of %s is %q", home.Name, log)
	}
	con.Send("echo $((6 * 7)) is what it says\n")
	con.Expect("42 is what it says")
	c.Healthy(other, machine)
}
