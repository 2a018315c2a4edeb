package e2e_test

import (
	"context"
	"flag"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var shareFaults = flag.Int("share-faults", 6, "number of faults in TestShareFailover")

// TestShare uses a share from a guest with the kernel's NFS client. It covers access control,
// resizing, snapshots and removal.
func TestShare(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "image", "import", "nfs", harness.NFSImage(t))
	c.Argon(s, "share", "create", "home", "--size", "320MiB")
	c.Argon(s, "machine", "create", "dev", "--image", "nfs", "--memory", "160MiB")
	dev := newShareClient(c, s, "dev")
	home := shareView(c, s, "home")
	if dev.succeeds("nc -w 5 " + home.GetAddresses()[0] + " 2049 </dev/null") {
		t.Error("a machine without a grant connected to the share")
	}

	c.Argon(s, "share", "allow", "home", "machine/dev")
	dev.mount(home)
	// The file system ID must be the UUID. A device number, such as 701:0, changes in a failover.
	dev.must("grep -E ' [0-9a-f]{9,}:[0-9a-f]{9,} ' /proc/fs/nfsfs/volumes")
	dev.must("echo first >/mnt/home/file && chown 70000:1000 /mnt/home/file && sync")
	if dev.succeeds("nc -w 5 " + home.GetAddresses()[0] + " 2049 </dev/null") {
		t.Error("the share accepted a connection from an unprivileged port")
	}
	c.Argon(s, "share", "snapshot", "home", "monday")
	dev.must("echo second >/mnt/home/file")

	c.Argon(s, "share", "set", "home", "--root-squash")
	dev.eventually("rm -f /mnt/home/squashed; touch /mnt/home/squashed && test $(stat -c %u /mnt/home/squashed) = 65534")
	c.Argon(s, "share", "resize", "home", "640MiB")
	dev.eventually("test $(df -m /mnt/home | awk 'END {print $(NF-4)}') -gt 500")
	c.Eventually("the usage shows the new size", func() bool { return shareView(c, s, "home").GetUsage().GetTotalBytes() > 500<<20 })
	if now := shareView(c, s, "home"); epochOf(now) != epochOf(home) {
		t.Errorf("changing the share restarted its file server: epoch %d, was %d", epochOf(now), epochOf(home))
	}

	c.Argon(s, "share", "create", "old", "--snapshot", "home/monday", "--read-only")
	c.Argon(s, "share", "allow", "old", "0.0.0.0/0")
	dev.mount(shareView(c, s, "old"))
	dev.must("grep first /mnt/old/file && test $(stat -c %u:%g /mnt/old/file) = 70000:1000")
	if dev.succeeds("touch /mnt/old/new") {
		t.Error("a read-only share accepted a write")
	}
	dev.must("umount /mnt/old")
	c.Argon(s, "share", "rm", "old", "--yes")

	if said := c.ArgonFails(s, "share", "rm", "home", "--yes"); !strings.Contains(said, "in use by machine dev") {
		t.Errorf("removing a mounted share: %s", said)
	}
	c.Argon(s, "share", "deny", "home", "machine/dev")
	dev.eventually("! timeout -s KILL 3 df /mnt/home")
	c.Argon(s, "share", "rm", "home", "--yes")
	if volumes := c.Argon(s, "volume", "ls"); strings.Contains(volumes, "share-") {
		t.Errorf("a removed share left its volume:\n%s", volumes)
	}
}

// TestShareFailover has two guests append to one file under a lock, while the share's server is
// killed, isolated, paused or drained. In every second fault, one of the guests runs on that server.
// No synced record may be lost, no lock may be held twice, and no surviving guest may see an error.
func TestShareFailover(t *testing.T) {
	harness.NeedRoot(t)
	// The first server runs no workloads, so the consoles that pass through it survive every fault.
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	c.Argon(s, "server", "set", s.Name, "--roles", "vote,store")
	c.Argon(s, "cluster", "set", "--balance", "off")
	c.Argon(s, "image", "import", "nfs", harness.NFSImage(t))
	c.Argon(s, "share", "create", "home", "--size", "320MiB", "--replicas", "3")
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := s.Exec(context.Background(), "app", "logs", "home")
			t.Logf("the file server's log:\n%s", out)
		}
	})
	var all []*shareClient
	start := func(name string) *shareClient {
		k := newShareClient(c, s, name)
		k.mount(shareView(c, s, "home"))
		k.run = name + strconv.Itoa(len(all))
		k.Send("ledger /mnt/home " + k.run + "\n")
		k.awaitAcks()
		all = append(all, k)
		return k
	}
	for _, name := range []string{"a", "b"} {
		c.Argon(s, "machine", "create", name, "--image", "nfs", "--memory", "160MiB", "--replicas", "3", "--share", "home:/mnt/home")
	}
	a, b := start("a"), start("b")
	// arrange returns the share's server, after it has moved only the named guests there.
	arrange := func(together ...string) *devcluster.Server {
		home := c.ByName(shareView(c, s, "home").GetFileServer().GetServerName())
		for _, name := range []string{"a", "b"} {
			on := c.Other(s.Name, home.Name)
			if slices.Contains(together, name) {
				on = home
			}
			if c.Running(s, name) != on.Name {
				c.Migrate(s, name, on)
			}
		}
		a.awaitAcks()
		return home
	}

	var stalls []time.Duration
	for round := range *shareFaults {
		fault, together := []string{"kill", "isolate", "pause"}[round%3], []string{"b"}[:round%2]
		victim, seen := arrange(together...), len(a.acks())
		repair := injectShareFault(t, victim, fault)
		c.Running(s, "home", victim.Name)
		a.awaitAcks()
		stalls = append(stalls, a.longestStall(seen))
		t.Logf("%s with clients %v: stalled for %v", fault, together, stalls[round])
		if len(together) > 0 {
			c.Running(s, "b", victim.Name)
			b = start("b")
		}
		must(t, repair())
		c.Alive(s, victim)
		for _, volume := range []string{"share-home", "a", "b"} {
			c.Healthy(s, volume)
		}
		b.awaitAcks()
	}
	t.Logf("stalls: %s", medianAndMax(stalls))

	drained, seen := arrange(), len(a.acks())
	c.Argon(s, "server", "drain", drained.Name, "--yes")
	a.awaitAcks()
	b.awaitAcks()
	t.Logf("drain: stalled for %v", a.longestStall(seen))
	checkLedger(t, all)
}

// injectShareFault makes a server fail, and returns the function that repairs it.
func injectShareFault(t *testing.T, s *devcluster.Server, fault string) (repair func() error) {
	switch fault {
	case "kill":
		must(t, s.Kill(t.Context()))
		return func() error { return s.Start(t.Context()) }
	case "isolate":
		must(t, s.Cut(t.Context()))
		return func() error { return s.Heal(t.Context()) }
	}
	must(t, s.Pause(t.Context()))
	return s.Resume
}

// checkLedger fails the test if a record number was acknowledged twice.
func checkLedger(t *testing.T, clients []*shareClient) {
	owners := map[int]string{}
	for _, k := range clients {
		for _, a := range k.acks() {
			if owner, ok := owners[a.number]; ok {
				t.Errorf("record %d was acknowledged to %s and again to %s", a.number, owner, k.run)
			}
			owners[a.number] = k.run
		}
	}
	t.Logf("%d records were acknowledged", len(owners))
}

func shareView(c *harness.Cluster, s *devcluster.Server, name string) *argonv1.ShareView {
	c.T.Helper()
	res, err := c.API(s).Shares.GetShare(c.T.Context(), connect.NewRequest(&argonv1.GetShareRequest{Name: name}))
	if err != nil {
		c.T.Fatal(err)
	}
	return res.Msg.GetShare()
}

func epochOf(v *argonv1.ShareView) uint64 {
	return v.GetFileServer().GetMachine().GetAssignment().GetEpoch()
}
