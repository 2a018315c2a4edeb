package e2e_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/test/harness"
)

// TestMultipleDisks adds disks to two servers and moves a machine's volume onto those disks by disk
// class. It then injects four disk faults in turn: a disk becomes slow, hangs, fails and
// disappears. After each fault, the replica must be rebuilt on another disk of the same server. The
// test also fills one disk temporarily. Throughout, the guest and an app must keep incrementing
// their counters without losing data.
func TestMultipleDisks(t *testing.T) {
	t.Parallel()
	first, second, third, tiny := harness.NewDevice(t, 1<<30), harness.NewDevice(t, 1<<30), harness.NewDevice(t, 1<<30), harness.NewDevice(t, 8<<20)
	dir := t.TempDir()
	must(t, unix.Mount("none", dir, "tmpfs", 0, "size=1g"))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true})
	s, other := startCounter(t, c, "2", "--on", "s1"), c.S(2)
	w := c.Watch(port, s)
	argon := func(command string) string { t.Helper(); return c.Argon(s, strings.Fields(command)...) }
	refused := func(command, want string) {
		t.Helper()
		if got := c.ArgonFails(s, strings.Fields(command)...); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want substring %q", command, got, want)
		}
	}
	awaitEvent := func(what string) {
		t.Helper()
		c.Eventually("an event contains: "+what, func() bool { return strings.Contains(argon("events -o json"), what) })
	}
	awaitPlacement := func(volume, want string) {
		t.Helper()
		c.Eventually(volume+" is stored on "+want, func() bool { return replicaDisks(c, s, volume) == want })
		awaitCount(c, w, 3)
	}

	refused("volume set counter --class nvme", "no disk has class")
	refused("disk rm s1 main", "add a disk first")
	refused("disk add s2 --yes "+tiny.Path, "below the minimum disk size")
	run(t, "mkfs.ext4", "-q", tiny.Path)
	refused("disk add s2 --yes "+tiny.Path, "device contains ext4")
	refused("disk add s2 "+first.Path, "not confirmed")
	argon("disk add s2 --class nvme --yes " + first.Path)
	refused("disk add s2 --yes "+first.Path, "already in use as disk d1")
	refused("disk add s1 --yes "+first.Path, "is mounted")
	refused("volume set counter --class nvme", "needs 2 servers")
	argon("disk add s1 --class nvme " + dir)
	awaitCount(c, w, 3)
	argon("snapshot create counter then")
	argon("volume create clone --snapshot counter/then --class nvme")
	awaitPlacement("clone", "s1/d1 s2/d1")
	argon("volume set counter --class nvme")
	awaitPlacement(machine, "s1/d1 s2/d1")
	refused("disk rm s2 d1", "add a disk first")
	refused("disk set s2 d1 --class tape", "add a disk first")

	argon("volume create data --size 64MiB --class nvme")
	argon("app run db " + harness.Program(t) + " --singleton --publish 8081:80 --memory 64MiB --volume data:/data")
	add := adder(c, "8081")
	add()

	first.Delay.Store(int64(time.Second))
	began := time.Now()
	awaitEvent(mirror.Slow)
	t.Logf("a slow disk stalled the guest for %s", time.Since(began))
	add()
	argon("disk add s2 --class nvme --yes " + second.Path)
	first.Delay.Store(0)
	first.Hangs.Store(true)
	add()
	awaitEvent("disk d1 (" + first.Path + ") is no longer used: ")
	awaitPlacement(machine, "s1/d1 s2/d2")
	argon("disk rm s2 d1")
	awaitEvent("disk d1 (" + first.Path + ") is no longer used and can be pulled")
	first.Hangs.Store(false)

	second.Fails.Store(true)
	add()
	awaitEvent("disk d2 (" + second.Path + ") is no longer used: ")
	argon("disk replace s2 d2 --yes " + third.Path)
	awaitPlacement(machine, "s1/d1 s2/d3")
	awaitEvent("disk d2 (" + second.Path + ") is no longer used and can be pulled")

	awaitPlacement("clone", "s1/d1 s2/d3")
	u, wrote := connectVolume(c, s, "clone"), make(chan error, 1)
	filler := fillUp(t, filepath.Join(other.Dir, "disks", "d3"))
	go func() {
		_, err := u.WriteAt(bytes.Repeat([]byte{1}, 24<<20), 0)
		wrote <- err
	}()
	awaitEvent("volume-full")
	must(t, errors.Join(os.Remove(filler), <-wrote))
	u.disconnect()
	add()

	must(t, other.Kill(t.Context()))
	must(t, unix.Unmount(filepath.Join(other.Dir, "disks", "d3"), unix.MNT_DETACH)) // as after a reboot
	must(t, other.Start(t.Context()))
	c.Alive(s, other)
	argon("volume set counter --class=")
	add()
	awaitPlacement("data", "s1/d1 s2/d3")
	awaitCount(c, w, 3)
	awaitPlacement(machine, "s1/d1 s2/d3")
	must(t, unix.Unmount(dir, unix.MNT_DETACH))
	awaitPlacement(machine, "s1/main s2/d3")
	add()
	awaitRecovery(t, c, s, w)
	argon("machine restart counter")
	c.Eventually("the guest has rebooted and read its count", func() bool { boots, _ := w.Boots(); return len(boots) == 2 })
	awaitCount(c, w, 3)
	t.Logf("\n%s\n%s", argon("disk ls"), argon("disk show s2 d3"))
}

// fillUp fills a file system except for 8 MiB, and returns the path of the filler file.
func fillUp(t *testing.T, dir string) string {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, "filler"))
	must(t, err)
	free, _, err := host.DiskSpace(dir)
	must(t, err)
	must(t, errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, int64(free)-8<<20), f.Close()))
	return f.Name()
}

// replicaDisks returns the server and disk of each replica of a volume, or "" unless all replicas
// are in sync.
func replicaDisks(c *harness.Cluster, s *devcluster.Server, volume string) string {
	v, _ := c.Volume(s, volume)
	var places []string
	for _, r := range v.GetStatus().GetReplicas() {
		if !record.InSync(r) {
			return ""
		}
		places = append(places, c.ByID(s, r.GetServerId()).Name+"/"+record.DiskOf(r))
	}
	slices.Sort(places)
	return strings.Join(places, " ")
}
