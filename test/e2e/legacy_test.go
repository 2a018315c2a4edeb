package e2e_test

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestLegacyGuest installs a guest from a CD onto an empty disk. The guest's kernel has no
// paravirtualization support. Migration, checkpoints, snapshots and failover must still work as for
// any other guest.
func TestLegacyGuest(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Loopback)
	s := c.S(1)
	c.Argon(s, "image", "import", "setup", harness.InstallerCD(t))
	if err := c.ArgonFails(s, "machine", "create", machine, "--image", "setup"); !strings.Contains(err, "is a CD") {
		t.Errorf("creating a disk from a CD image: %s", err)
	}
	c.Argon(s, "machine", "create", machine, "--hardware", "legacy", "--cdrom", "setup", "--disk", "1GiB", "--replicas", "2",
		"--memory", "256MiB", "--publish", "8080:80")
	home := c.ByName(c.Running(s, machine))
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 3)

	c.Argon(s, "machine", "cd", "eject", machine)
	c.Eventually("the drive is empty and the CD's volume is removed", func() bool {
		return !strings.Contains(c.Argon(s, "volume", "ls"), "setup")
	})
	c.Argon(s, "machine", "cd", "insert", machine, "setup")
	if err := c.ArgonFails(s, "image", "rm", "setup"); !strings.Contains(err, "--flatten") {
		t.Errorf("removing the image of an inserted CD: %s", err)
	}
	other := c.Other(home.Name)
	c.Argon(s, "machine", "migrate", machine, "--to", other.Name)
	c.Running(s, machine, home.Name)
	awaitCount(c, w, 3)
	if err := c.ArgonFails(s, "machine", "set", machine, "--disk-bus", "virtio"); !strings.Contains(err, "machine stop") {
		t.Errorf("changing the hardware of a running machine: %s", err)
	}
	c.Argon(s, "machine", "checkpoint", machine, "--name", "then")
	c.Argon(s, "machine", "snapshot", machine, "before")
	awaitCount(c, w, 3)

	c.Healthy(s, machine)
	must(t, other.Kill(t.Context()))
	left := c.Other(other.Name)
	c.Running(left, machine, other.Name)
	awaitCount(c, w, 3)
	must(t, other.Start(t.Context()))
	c.Alive(left, other)
	c.Argon(left, "machine", "stop", machine)
	c.Argon(left, "machine", "resume", machine, "--from", "then")
	c.Running(left, machine)
	c.Eventually("the machine resumes from the checkpoint", func() bool { return strings.Contains(c.Argon(left, "machine", "show", machine), "running") })
}

// TestDebianInstaller boots the Debian installer from a CD and checks that it detects the NIC of
// the legacy hardware profile, gets an address and contacts its package mirror. The test ends
// there, because the installer would next download its disk drivers, and the test's package mirror
// is empty.
func TestDebianInstaller(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true})
	s := c.S(1)
	var ln net.Listener
	must(t, c.AtClients(func() (err error) {
		ln, err = net.Listen("tcp", net.JoinHostPort(devcluster.LANAddress, "0"))
		return err
	}))
	var requested atomic.Bool
	mirror := &httptest.Server{Listener: ln, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if release, _ := path.Match("/debian/dists/*/Release", r.URL.Path); release {
			requested.Store(true)
		}
		http.NotFound(w, r)
	})}}
	mirror.Start()
	t.Cleanup(mirror.Close)

	c.Argon(s, "image", "import", "setup", harness.DebianInstallerCD(t, ln.Addr().String()))
	c.Argon(s, "machine", "create", machine, "--hardware", "legacy", "--cdrom", "setup", "--disk", "4GiB", "--replicas", "1", "--memory", "1GiB", "--network", "user")
	con := c.Console(s, machine)
	con.Expect("Bad archive mirror")
	if !requested.Load() {
		t.Errorf("installer did not contact the mirror:\n%s", con.Output())
	}
}
