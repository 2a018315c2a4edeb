package e2e_test

import (
	"flag"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var moves = flag.Int("moves", 3, "number of migrations in TestMigrate")

// TestMigrate live-migrates a machine from server to server and restarts daemons in between.
// Meanwhile the guest increments a counter, and writes and verifies blocks on its disk. The guest
// must never restart, its counter must never decrease, and every block must read back as written.
func TestMigrate(t *testing.T) {
	t.Parallel()
	// Use a long lease so that a daemon restarts in time even on a slow host.
	c := harness.Up(t, devcluster.Options{Servers: 3, Settings: &argonv1.Settings{Lease: durationpb.New(30 * time.Second)}})
	home := startCounter(t, c, "2", "--disk", harness.HasherDisk)
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 5)
	boot, h := lastBoot(t, w), c.Hash(home, machine, port)
	// Hot-plug a disk and a NIC, which must migrate with the machine.
	first := c.Other(home.Name)
	c.Argon(first, "volume", "create", "extra", "--size", "16MiB")
	c.Argon(first, "machine", "set", machine, "--attach", "extra", "--networks", "2")
	con := c.Console(first, machine)
	con.Send("until [ -b /dev/vdb ] && ifconfig eth1; do sleep 1; done; echo moves along | dd of=/dev/vdb conv=fsync; echo disk $((6 * 8))\n")
	con.Expect("disk 48")
	before := h.Now()
	var all []harness.Migration
	ups := []time.Duration{before.Up} // guest uptime before the first migration and after each
	for n := range *moves {
		next := c.S((slices.Index(c.Servers(), home)+1)%3 + 1)
		all = append(all, c.Migrate(c.S(n%3+1), machine, next))
		home = next
		now := h.Now()
		c.Eventually("the guest keeps hashing", func() bool { return h.Now().Blocks > now.Blocks+16 })
		awaitCount(c, w, 5)
		if now = h.Now(); now.Wrong > 0 || now.Up < before.Up {
			t.Fatalf("after %d migrations: %+v; before the last one: %+v", n+1, now, before)
		}
		before, ups = now, append(ups, now.Up)
		if now := lastBoot(t, w); now != boot {
			t.Fatalf("migration %d restarted the guest: boot %s, then %s", n+1, boot, now)
		}
		awaitSingleGuest(c)
		// Restart a daemon, so that the next migration overlaps with the resync of the replica on
		// that daemon's server.
		c.ReplaceDaemon(c.S(n%3+1), func(s *devcluster.Server) error { return s.Reload() })
	}
	c.Healthy(home, machine)
	con = c.Console(c.Other(home.Name), machine)
	con.Send("echo $((6 * 7)) is what it says; head -n 1 /dev/vdb; echo goes on | dd of=/dev/vdb conv=fsync; head -n 1 /dev/vdb\n")
	con.Expect("42 is what it says")
	con.Expect("moves along\r\n")
	con.Expect("goes on\r\n")
	// After the guest releases both devices, another machine can use the disk.
	c.Argon(home, "machine", "set", machine, "--detach", "extra", "--networks", "1")
	con.Send("while [ -b /dev/vdb ] || ifconfig eth1 2>/dev/null; do sleep 1; done; echo let go of $((6 * 9))\n")
	con.Expect("let go of 54")
	c.Eventually("the disk is detached", func() bool { return !strings.Contains(c.Argon(home, "machine", "show", machine), "extra") })
	c.Argon(home, "machine", "create", "next", "--volume", "extra", "--stopped")
	awaitCount(c, w, 5)
	blocks := h.Blocks()
	for i, m := range all {
		t.Logf("paused for %v (%v according to QEMU); slowest block took %v by the guest's clock; %v from request to resume",
			m.Downtime.Round(time.Millisecond), m.QEMU, harness.Longest(blocks, ups[i], ups[i+1]), m.Took.Round(time.Millisecond))
	}
	t.Logf("%d blocks were hashed", before.Blocks)
}
