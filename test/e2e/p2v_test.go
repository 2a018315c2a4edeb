package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestP2VImport imports a host's disk as a machine. The local host acts as the source host, and the
// image of the minimal test guest acts as its disk.
func TestP2VImport(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2})
	s := c.S(1)
	host := []string{"machine", "import", machine, "--ssh", "HOST=this", "--ssh-command", "env", "--disk", harness.TinyImage(t), "--replicas", "2"}
	c.Argon(s, host...)
	c.Healthy(s, machine)
	if err := c.ArgonFails(s, "machine", "import", machine, "--ssh", "HOST=this", "--ssh-command", "env", "--disk", "/nowhere"); !strings.Contains(err, "cannot read") {
		t.Errorf("import of a missing disk: %s", err)
	}
	c.Argon(s, "volume", "create", "mine", "--size", "1MiB")
	small := filepath.Join(t.TempDir(), "small")
	must(t, os.WriteFile(small, make([]byte, 1<<20), 0o600))
	for name, want := range map[string]string{"mine": "is not from an earlier copy of a host", machine: "but its earlier copy in volume"} {
		if err := c.ArgonFails(s, "machine", "import", name, "--ssh", "HOST=this", "--ssh-command", "env", "--disk", small); !strings.Contains(err, want) {
			t.Errorf("import into an unrelated volume, or from a disk that has shrunk: %s", err)
		}
	}
	c.Argon(s, append(host, "--last", "--stop", "sync", "--hardware", "virtio", "--firmware", "bios", "--memory", "128MiB", "--networks", "1", "--publish", "8080:80")...)
	c.Argon(s, "machine", "start", machine)
	c.Running(s, machine)
	awaitCount(c, c.Watch(port, c.Servers()...), 3)
}

// TestP2VLegacyHost runs a P2V import of an old physical host. The host is simulated by a Debian
// guest without virtio drivers that runs in a separate cluster. The disk is copied twice while
// PostgreSQL commits, and once more after PostgreSQL has stopped. The resulting machine must keep
// the MAC address and every acknowledged transaction, even after a live migration and a server
// failure.
func TestP2VLegacyHost(t *testing.T) {
	t.Parallel()
	const mac = "00:25:90:12:34:56"
	image, key := harness.OldDebianImage(t)
	rack := harness.Up(t, devcluster.Options{Servers: 1})
	old := rack.S(1)
	rack.Argon(old, "machine", "import", "old", image, "--replicas", "1", "--hardware", "legacy", "--memory", "2GiB",
		"--network", "user,mac="+mac, "--publish", "2222:22", "--publish", "5432:5432")
	rack.Argon(old, "machine", "start", "old")
	db := &database{t: t, c: rack, url: databaseAt(old)}
	db.prepare()

	c := harness.Up(t, devcluster.Options{Servers: 3})
	s := c.S(1)
	ssh := "ssh -p 2222 -i " + key + " -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
	importHost := func(more ...string) string {
		t.Helper()
		said, err := s.Command(t.Context(), append([]string{"machine", "import", "new", "--ssh", "root@" + old.Address, "--ssh-command", ssh}, more...)...).CombinedOutput()
		t.Logf("%s", said)
		must(t, err)
		return string(said)
	}
	stop := db.write()
	if said := importHost("--hardware", "virtio"); !strings.Contains(said, "has the driver for virtio disks") || !strings.Contains(said, "--hardware legacy") {
		t.Error("output does not warn that the machine will not boot and suggest a fix")
	}
	before := db.confirmed.Load()
	if importHost("--hardware", "legacy"); db.confirmed.Load() == before {
		t.Error("nothing was committed while the disk was copied")
	}
	importHost("--hardware", "legacy", "--last", "--stop", "systemctl stop 'postgresql*' && sync && echo u >/proc/sysrq-trigger && sleep 1", "--publish", "5432:5432")
	stop()
	rack.Argon(old, "machine", "stop", "old", "--force")

	c.Argon(s, "machine", "start", "new")
	if nics := c.Argon(s, "machine", "network", "ls", "new"); !strings.Contains(nics, mac) {
		t.Errorf("NICs lack the host's MAC address:\n%s", nics)
	}
	home := c.ByName(c.Running(s, "new"))
	db.url = databaseAt(home)
	db.checkNoLoss()
	next := c.Other(home.Name)
	c.Migrate(home, "new", next)
	c.Argon(home, "machine", "checkpoint", "new")
	stop, before = db.write(), db.confirmed.Load()
	c.Eventually("the database commits on the new server", func() bool { return db.confirmed.Load() > before+20 })
	c.Healthy(home, "new")
	must(t, next.Kill(t.Context()))
	stop()
	db.checkNoLoss()
}
