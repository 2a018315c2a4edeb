package e2e_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// A volume that requests more replicas than there are running servers is still created, and is
// reported as degraded. It becomes healthy when another server becomes available.
func TestDegradedVolumeHeals(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Loopback)
	s, last := c.S(1), c.S(3)
	must(t, last.Kill(t.Context()))
	c.Eventually("the lease of the killed server expires", func() bool {
		res, err := c.Status(s)
		return err == nil && len(res.GetServers()) == 3 && !serverAlive(res, last.Name)
	})
	out := c.Argon(s, "volume", "create", "data", "--size", "64MiB", "--replicas", "3")
	if !strings.Contains(out, "degraded") {
		t.Errorf("no warning for a volume with too few replicas:\n%s", out)
	}
	c.Eventually("two replicas are in sync", func() bool { return inSync(c, s, "data") == 2 })
	v, err := c.Volume(s, "data")
	must(t, err)
	if v.GetStatus().GetHealth() != argonv1.VolumeHealth_VOLUME_HEALTH_DEGRADED || v.GetStatus().GetAdvice() == "" {
		t.Errorf("health %q, advice %q", v.GetStatus().GetHealth(), v.GetStatus().GetAdvice())
	}
	must(t, last.Start(t.Context()))
	c.Healthy(s, "data")
	if n := inSync(c, s, "data"); n != 3 {
		t.Errorf("%d replicas are in sync", n)
	}
}

func serverAlive(res *argonv1.StatusResponse, name string) bool {
	for _, v := range res.GetServers() {
		if v.GetServer().GetMeta().GetName() == name {
			return v.GetAlive()
		}
	}
	return false
}

func inSync(c *harness.Cluster, s *devcluster.Server, volume string) int {
	v, err := c.Volume(s, volume)
	if err != nil {
		return 0
	}
	n := 0
	for _, r := range v.GetStatus().GetReplicas() {
		if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC {
			n++
		}
	}
	return n
}

// Third-party NBD clients use a volume through `argon volume connect`, on servers with and without
// a replica. The first client's server is killed after a flush.
func TestConnect(t *testing.T) {
	t.Parallel()
	nbdcopy, err := exec.LookPath("nbdcopy")
	if err != nil {
		t.Skip("requires nbdcopy (package libnbd-bin)")
	}
	c := clusters.Get(t, harness.Loopback)
	c.Argon(c.S(1), "volume", "create", "data", "--size", "64MiB")
	data := make([]byte, 64<<20)
	_, _ = rand.Read(data[8<<20 : 40<<20]) // leave holes on both sides
	file := filepath.Join(t.TempDir(), "data")
	must(t, os.WriteFile(file, data, 0o600))

	first := replicaOf(t, c, "data")
	uri, _, err := c.Connect(first, "data")
	must(t, err)
	run(t, nbdcopy, "--flush", file, uri)
	var extents []string
	for line := range strings.Lines(string(run(t, "nbdinfo", "--map", uri))) {
		extents = append(extents, strings.Join(strings.Fields(line), " "))
	}
	if want := []string{"0 8388608 3 hole,zero", "8388608 33554432 0 data", "41943040 25165824 3 hole,zero"}; !slices.Equal(extents, want) {
		t.Errorf("extents = %q, want %q", extents, want)
	}
	must(t, first.Kill(t.Context()))

	for _, s := range c.Servers() {
		if s == first {
			continue
		}
		var uri string
		var end func()
		c.Eventually("the volume can be connected on "+s.Name, func() bool {
			var err error
			uri, end, err = c.Connect(s, "data")
			return err == nil
		})
		if got := run(t, nbdcopy, uri, "-"); !bytes.Equal(got, data) {
			t.Errorf("data read on %s differs from data written on %s", s.Name, first.Name)
		}
		end()
	}
}

// replicaOf returns a server that has an in-sync replica of the volume.
func replicaOf(t *testing.T, c *harness.Cluster, volume string) *devcluster.Server {
	t.Helper()
	c.Healthy(c.S(1), volume)
	v, err := c.Volume(c.S(1), volume)
	must(t, err)
	return c.ByID(c.S(1), v.GetStatus().GetReplicas()[0].GetServerId())
}

func run(t *testing.T, name string, args ...string) []byte {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, stderr.Bytes())
	}
	return out
}

// A full disk blocks the writer and records an event, but loses no data. Writes resume when space
// is freed.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	nbdcopy, err := exec.LookPath("nbdcopy")
	if err != nil {
		t.Skip("requires nbdcopy (package libnbd-bin)")
	}
	dir, err := os.MkdirTemp("", "argon-e2e-")
	must(t, err)
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1g,mode=0700"))
	t.Cleanup(func() {
		harness.Unmount(t, dir)
		must(t, os.Remove(dir))
	})
	c := harness.Up(t, devcluster.Options{Servers: 3, Dir: filepath.Join(dir, "c")})
	home := startCounter(t, c, "2")
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	boot := lastBoot(t, w)
	c.Argon(home, "volume", "create", "data", "--size", "128MiB")
	uri, _, err := c.Connect(home, "data")
	must(t, err)
	data := make([]byte, 128<<20)
	_, _ = rand.Read(data)
	file := filepath.Join(t.TempDir(), "data")
	must(t, os.WriteFile(file, data, 0o600))

	// Replicas must leave a reserve of disk space free. Fill the disk until writing the test data
	// would use part of that reserve. Replicas then stop accepting writes, while the catalog still
	// has space.
	filler := filepath.Join(dir, "filler")
	fill(t, dir, filler, 96<<20)
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		run(t, nbdcopy, "--flush", file, uri)
	}()
	c.Eventually("an event reports the full disk", func() bool {
		return strings.Contains(c.Argon(home, "events"), "volume-full")
	})
	select {
	case <-copied:
		t.Fatal("the copy did not wait for free space")
	default:
	}
	must(t, os.Remove(filler))
	<-copied
	if got := run(t, nbdcopy, uri, "-"); !bytes.Equal(got, data) {
		t.Error("data written while the disk was full reads back differently")
	}
	awaitCount(c, w, 5)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
	c.Healthy(home, machine)
	c.Healthy(home, "data")
}

// fill creates a file that takes all free space in the file system, except for the given number of
// bytes. The filler argument is the file's path.
func fill(t *testing.T, dir, filler string, leave uint64) {
	t.Helper()
	var st unix.Statfs_t
	must(t, unix.Statfs(dir, &st))
	f, err := os.Create(filler)
	must(t, err)
	defer f.Close()
	must(t, unix.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail*uint64(st.Bsize)-leave)))
}
