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

// A system whose kernel knows of no virtual machines is installed from a CD onto an empty disk. It then
// does what others do: it moves, goes on from a checkpoint and from a snapshot, and survives its server.
func TestOldSystem(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Loopback)
	s := c.S(1)
	c.Argon(s, "image", "import", "setup", harness.InstallerCD(t))
	if err := c.ArgonFails(s, "machine", "create", machine, "--image", "setup"); !strings.Contains(err, "is a CD") {
		t.Errorf("a CD as a disk: %s", err)
	}
	c.Argon(s, "machine", "create", machine, "--hardware", "legacy", "--cdrom", "setup", "--disk", "1GiB", "--replicas", "2",
		"--memory", "256MiB", "--publish", "8080:80")
	home := c.ByName(c.Running(s, machine))
	w := c.Watch(port, c.Servers()...)
	counts(c, w, 3)

	c.Argon(s, "machine", "cd", "eject", machine)
	c.Eventually("the drive is empty, and the CD's volume gone", func() bool {
		return !strings.Contains(c.Argon(s, "volume", "ls"), "setup")
	})
	c.Argon(s, "machine", "cd", "insert", machine, "setup")
	if err := c.ArgonFails(s, "image", "rm", "setup"); !strings.Contains(err, "--flatten") {
		t.Errorf("the image of a CD that is in a drive is removed: %s", err)
	}
	other := c.Other(home.Name)
	c.Argon(s, "machine", "migrate", machine, "--to", other.Name)
	c.Running(s, machine, home.Name)
	counts(c, w, 3)
	if err := c.ArgonFails(s, "machine", "set", machine, "--disk-bus", "virtio"); !strings.Contains(err, "machine stop") {
		t.Errorf("other hardware while it runs: %s", err)
	}
	c.Argon(s, "machine", "checkpoint", machine, "--name", "then")
	c.Argon(s, "machine", "snapshot", machine, "before")
	counts(c, w, 3)

	c.Healthy(s, machine)
	must(t, other.Kill(t.Context()))
	left := c.Other(other.Name)
	c.Running(left, machine, other.Name)
	counts(c, w, 3)
	must(t, other.Start(t.Context()))
	c.Alive(left, other)
	c.Argon(left, "machine", "stop", machine)
	c.Argon(left, "machine", "resume", machine, "--from", "then")
	c.Running(left, machine)
	c.Eventually("it goes on from its memory", func() bool { return strings.Contains(c.Argon(left, "machine", "show", machine), "running") })
}

// Debian's own installer boots from a CD, finds the card of the legacy profile, gets an address, and asks its
// mirror. The test ends there: the mirror has nothing, and the drivers for disks are among what it would send.
func TestDebianInstaller(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true})
	s := c.S(1)
	var ln net.Listener
	must(t, c.AtClients(func() (err error) {
		ln, err = net.Listen("tcp", net.JoinHostPort(devcluster.LANAddress, "0"))
		return err
	}))
	var asked atomic.Bool
	mirror := &httptest.Server{Listener: ln, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if release, _ := path.Match("/debian/dists/*/Release", r.URL.Path); release {
			asked.Store(true)
		}
		http.NotFound(w, r)
	})}}
	mirror.Start()
	t.Cleanup(mirror.Close)

	c.Argon(s, "image", "import", "setup", harness.DebianInstallerCD(t, ln.Addr().String()))
	c.Argon(s, "machine", "create", machine, "--hardware", "legacy", "--cdrom", "setup", "--disk", "4GiB", "--replicas", "1", "--memory", "1GiB", "--network", "user")
	con := c.Console(s, machine)
	con.Hear("Bad archive mirror")
	if !asked.Load() {
		t.Errorf("it has not reached its mirror:\n%s", con.Heard())
	}
}
