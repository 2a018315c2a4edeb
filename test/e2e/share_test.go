package e2e_test

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestShare uses a share from a guest with the kernel's NFS client. It covers access control,
// resizing, snapshots and removal.
func TestShare(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "image", "import", "nfs", harness.Debian13NFSImage(t))
	c.Argon(s, "share", "create", "home", "--size", "320MiB")
	c.Argon(s, "machine", "create", "dev", "--image", "nfs", "--memory", "160MiB")
	dev := newShareClient(c, s, "dev")
	home := shareView(c, s, "home")
	if dev.succeeds("nc -w 5 " + home.GetStatus().GetAddresses()[0] + " 2049 </dev/null") {
		t.Error("a machine without a grant connected to the share")
	}

	c.Argon(s, "share", "allow", "home", "machine/dev")
	dev.mount(home)
	// The file system ID must be the UUID. A device number, such as 701:0, changes in a failover.
	dev.must("grep -E ' [0-9a-f]{9,}:[0-9a-f]{9,} ' /proc/fs/nfsfs/volumes")
	dev.must("echo first >/mnt/home/file && chown 70000:1000 /mnt/home/file && sync")
	if dev.succeeds("nc -w 5 " + home.GetStatus().GetAddresses()[0] + " 2049 </dev/null") {
		t.Error("the share accepted a connection from an unprivileged port")
	}
	c.Argon(s, "share", "snapshot", "home", "monday")
	dev.must("echo second >/mnt/home/file")

	c.Argon(s, "share", "set", "home", "--root-squash")
	dev.eventually("rm -f /mnt/home/squashed; touch /mnt/home/squashed && test $(stat -c %u /mnt/home/squashed) = 65534")
	c.Argon(s, "share", "resize", "home", "640MiB")
	dev.eventually("test $(df -m /mnt/home | awk 'END {print $(NF-4)}') -gt 500")
	c.Eventually("the usage shows the new size", func() bool { return shareView(c, s, "home").GetStatus().GetUsage().GetTotalBytes() > 500<<20 })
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
	dev.mountNewest(shareView(c, s, "old"), "/mnt/old")
	dev.must("grep first /mnt/old/file && umount /mnt/old")
	c.Argon(s, "share", "rm", "old", "--yes")

	if said := c.ArgonFails(s, "share", "rm", "home", "--yes"); !strings.Contains(said, "is used by machine dev") {
		t.Errorf("removing a mounted share: %s", said)
	}
	c.Argon(s, "share", "deny", "home", "machine/dev")
	dev.eventually("! timeout -s KILL 3 df /mnt/home")
	c.Argon(s, "share", "rm", "home", "--yes")
	if volumes := c.Argon(s, "volume", "ls"); strings.Contains(volumes, "share-") {
		t.Errorf("a removed share left its volume:\n%s", volumes)
	}
}

func shareView(c *harness.Cluster, s *devcluster.Server, name string) *argonv1.Share {
	c.T.Helper()
	res, err := client.Get[*argonv1.Share](c.T.Context(), c.API(s), name)
	if err != nil {
		c.T.Fatal(err)
	}
	return res
}

func epochOf(v *argonv1.Share) uint64 {
	return v.GetStatus().GetFileServer().GetStatus().GetAssignedEpoch()
}
