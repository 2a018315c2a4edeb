package e2e_test

import (
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestLocalVolume checks that a local volume is created on the named server and that its machine
// runs there. The data survives a daemon restart, and the volume can be resized and removed like
// any other.
func TestLocalVolume(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2})
	home, other := c.S(2), c.S(1)
	out := c.Argon(other, "volume", "create", "scratch", "--size", "16MiB", "--store", "local", "--on", home.Name)
	if !strings.Contains(out, "healthy") {
		t.Errorf("new volume is not healthy:\n%s", out)
	}
	if _, _, err := c.Connect(other, "scratch"); err == nil || !strings.Contains(err.Error(), "local to server "+home.Name) {
		t.Errorf("connect on another server: %v", err)
	}
	if on := startCounter(t, c, "1", "--volume", "scratch"); on != home {
		t.Errorf("machine runs on %s, want the volume's server", on.Name)
	}
	awaitCount(c, c.Watch(port, home), 5) // the guest's shell ignores input sent before this point
	con := c.Console(home, machine)
	con.Send("until [ -b /dev/vdb ]; do sleep 1; done; echo stays here | dd of=/dev/vdb conv=fsync; echo disk $((6 * 8))\n")
	con.Expect("disk 48")
	if out := c.ArgonFails(home, "machine", "migrate", machine); !strings.Contains(out, "scratch is local to server "+home.Name) {
		t.Errorf("migrating a machine with a local volume: %s", out)
	}
	c.ReplaceDaemon(home, (*devcluster.Server).Reload) // the old daemon keeps responding briefly
	con = c.Console(home, machine)
	con.Send("echo 3 > /proc/sys/vm/drop_caches; head -n 1 /dev/vdb\n")
	con.Expect("stays here\r\n")
	c.Argon(home, "volume", "resize", "scratch", "32MiB")
	c.Argon(home, "machine", "rm", machine, "--force")
	c.Argon(home, "volume", "rm", "scratch")
}
