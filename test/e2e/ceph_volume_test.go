package e2e_test

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/test/harness"
)

// TestCephVolumes runs the volume and machine features on RBD, with Ceph as the default store.
func TestCephVolumes(t *testing.T) {
	whole := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	createCephStore(t, whole, "big", whole.S(1))
	whole.Argon(whole.S(1), "cluster", "set", "--default-store", "big")
	for _, step := range []struct {
		name string
		run  func(*testing.T, *harness.Cluster)
	}{
		{"move", cephMove},
		{"move of damaged data", cephMoveDamaged},
		{"machine", cephMachine},
		{"app", cephApp},
		{"snapshots and streams", cephSnapshots},
	} {
		t.Run(step.name, func(t *testing.T) { step.run(t, whole.For(t)) })
	}
}

// TestCephCatalogRestore restores a catalog that predates a resize, changes to the snapshots and a removal (D3).
func TestCephCatalogRestore(t *testing.T) {
	c := newStoreTest(t, devcluster.Options{Servers: 1})
	s, file, data := c.via, filepath.Join(t.TempDir(), "catalog"), make([]byte, 16<<20)
	_, _ = rand.Read(data)
	c.succeeds("store create big --disk s1:"+cephtest.Device(t, osdBytes), "")
	for _, line := range []string{
		"volume create db --size 8MiB --store big", "volume create gone --size 8MiB --store big", "snapshot create db old",
		"cluster backup " + file, "snapshot rm db old", "volume resize db 16MiB", "volume rm gone --yes",
	} {
		c.succeeds(line, "")
	}
	writeVolume(t, c.Cluster, s, "db", data)
	c.succeeds("snapshot create db new", "")
	c.Eventually("Ceph has deleted the snapshot and the image", func() bool {
		return strings.Count(c.ceph(s, "rbd ls --long rbd"), "argon-") == 2
	})
	status, err := c.Status(s)
	must(t, err)
	must(t, s.Stop(t.Context()))
	c.Argon(s, "cluster", "restore", file, "--yes", status.GetCluster().GetName())
	must(t, s.Start(t.Context()))
	waitServerReady(c.Cluster, s)

	awaitAdvice(c.Cluster, s, "db", "16MiB")
	c.fails("snapshot rollback db old", `has no snapshot "old"`)
	c.succeeds("snapshot rollback db recovered-2", "")
	if !bytes.Equal(content(t, c.Cluster, s, "db"), data) {
		t.Error("the volume has lost data")
	}
	awaitAdvice(c.Cluster, s, "gone", "removed or moved")
	c.succeeds("volume rm gone --yes", "")
}

// awaitStore waits until a volume is in a store, and has no data left in any other.
func awaitStore(c *harness.Cluster, s *devcluster.Server, name, store string) {
	c.T.Helper()
	c.Eventually("volume "+name+" is only in store "+store, func() bool {
		view, err := c.Volume(s, name)
		v := view
		return err == nil && v.GetStatus().GetStore() == store && v.GetStatus().GetMove() == nil &&
			len(v.GetStatus().GetReplicas())+len(v.GetStatus().GetRbdImages()) == max(1, int(v.GetSpec().GetReplicas()))
	})
}

func cephSnapshots(t *testing.T, c *harness.Cluster) {
	s := c.S(1)
	monday := make([]byte, 16<<20)
	_, _ = rand.Read(monday[4<<20 : 12<<20])
	tuesday := bytes.Clone(monday)
	_, _ = rand.Read(tuesday[11<<20 : 13<<20])
	clear(tuesday[5<<20 : 6<<20])
	c.Argon(s, "volume", "create", "db", "--size", "16MiB")
	writeVolume(t, c, s, "db", monday)
	c.Argon(s, "snapshot", "create", "db", "monday")
	writeVolume(t, c, s, "db", tuesday)
	c.Argon(s, "snapshot", "create", "db", "tuesday")
	c.Argon(s, "volume", "create", "copy", "--snapshot", "db/tuesday")
	c.Argon(s, "snapshot", "rollback", "db", "monday")
	testStreams(t, c, monday, tuesday)
	for _, name := range []string{"db", "copy", "second"} {
		awaitStore(c, s, name, "big")
	}
	c.Argon(s, "volume", "flatten", "copy")
	c.Argon(s, "volume", "rm", "db", "--yes")
	if !bytes.Equal(content(t, c, c.S(3), "copy"), tuesday) {
		t.Error("the flattened clone differs from its snapshot")
	}
}

func startCephCounter(t *testing.T, c *harness.Cluster) *devcluster.Server {
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "machine", "create", machine, "--image", "tiny", "--store", "big", "--memory", "128MiB", "--publish", "8080:80")
	awaitStore(c, s, machine, "big")
	return c.ByName(c.Running(s, machine))
}

func cephMachine(t *testing.T, c *harness.Cluster) {
	home := c.Other(startCephCounter(t, c).Name)
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	boot := lastBoot(t, w)
	c.Migrate(home, machine, home)
	for _, args := range [][]string{{"resize", machine, "1GiB"}, {"move", machine, "--store", "mirror"}, {"move", machine, "--store", "big"}} {
		c.Argon(home, append([]string{"volume"}, args...)...)
		awaitCount(c, w, 5)
	}
	must(t, home.Reload())
	awaitCount(c, w, 30)
	if lastBoot(t, w) != boot {
		t.Error("the guest was restarted")
	}
	w.Stop()
	must(t, c.WaitReady(t.Context()))
	resumesFromCheckpoint(t, c, home)
	c.Argon(home, "machine", "stop", machine, "--force")
}

func cephApp(t *testing.T, c *harness.Cluster) {
	s := c.S(1)
	c.Argon(s, "app", "run", "adder", harness.Program(t), "--singleton", "--publish", "8081:80", "--memory", "64MiB", "--volume", "sums:/data,size=64MiB")
	awaitStore(c, s, "sums", "big")
	add := adder(c, "8081")
	add()
	c.Argon(s, "volume", "move", "sums", "--store", "mirror")
	add()
	c.Argon(s, "app", "stop", "adder")
}

// fioVerify writes and verifies a volume, or with --verify_only checks the data of an earlier run.
func fioVerify(t *testing.T, uri string, pattern int, more ...string) {
	t.Helper()
	run(t, "fio", append([]string{
		"--name=move", "--ioengine=nbd", "--uri=" + uri, "--aux-path=" + t.TempDir(), "--rw=randwrite", "--bs=64k", "--iodepth=8",
		"--verify=pattern", fmt.Sprintf("--verify_pattern=0x%08x%%o", pattern), "--verify_fatal=1", "--end_fsync=1",
	}, more...)...)
}

// cephMove moves a volume in both directions while fio overwrites and verifies it.
func cephMove(t *testing.T, c *harness.Cluster) {
	s := c.S(2)
	c.Argon(s, "volume", "create", "moving", "--size", "32MiB", "--store", "mirror")
	uri, end, err := c.Connect(s, "moving")
	must(t, err)
	defer end()
	pattern := 0
	for _, store := range []string{"big", "mirror"} {
		c.Argon(s, "volume", "move", "moving", "--store", store, "--no-wait")
		c.Eventually("the move finishes", func() bool {
			pattern++
			fioVerify(t, uri, pattern)
			v, err := c.Volume(s, "moving")
			return err == nil && v.GetStatus().GetMove() == nil
		})
		awaitStore(c, s, "moving", store)
		fioVerify(t, uri, pattern, "--verify_only")
	}
	c.Argon(s, "volume", "scrub", "moving", "--wait")
}

// cephMoveDamaged moves a volume whose only replica is corrupt. The command must not wait forever.
func cephMoveDamaged(t *testing.T, c *harness.Cluster) {
	s, file := c.S(1), filepath.Join(t.TempDir(), "in.raw")
	must(t, os.WriteFile(file, bytes.Repeat([]byte("data"), 1<<18), 0o600))
	c.Argon(s, "volume", "import", "rotten", file, "--format", "raw", "--store", "mirror", "--replicas", "1")
	v, err := c.Volume(s, "rotten")
	must(t, err)
	for _, server := range c.Servers() {
		layers, _ := filepath.Glob(filepath.Join(server.Dir, "volumes", v.GetMeta().GetId(), "*", "layer-*.data"))
		for _, layer := range layers {
			corruptFile(t, layer, 1<<16, 16)
		}
	}
	operator{c}.refuses("volume move rotten --store big", "the move stops at damaged data: bytes 65536-69631")
	c.Argon(s, "volume", "rm", "rotten", "--yes")
}

// TestCephServerLoss loses servers that run a monitor and an OSD, and are a volume's primary.
func TestCephServerLoss(t *testing.T) {
	whole := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	createCephStore(t, whole, "big", whole.Servers()...)
	t.Run("during a move", func(t *testing.T) { cephMoveInterrupted(t, whole.For(t)) })
	t.Run("under a machine", func(t *testing.T) { cephMachineFailover(t, whole.For(t)) })
}

func cephMoveInterrupted(t *testing.T, c *harness.Cluster) {
	primary, other := c.S(2), c.S(1)
	c.Argon(other, "volume", "create", "moving", "--size", "128MiB")
	for pattern, store := range []string{"big", "mirror"} {
		c.Eventually("the store is healthy", func() bool { return getStore(t, c, other, "big").GetStatus().GetHealth() == cephrecord.StoreHealthy })
		uri, end, err := c.Connect(primary, "moving")
		must(t, err)
		fioVerify(t, uri, pattern+1)
		since := time.Now()
		c.Argon(other, "volume", "move", "moving", "--store", store, "--no-wait")
		c.Eventually("the copy starts", func() bool {
			v, _ := c.Volume(other, "moving")
			return v.GetStatus().GetMove().GetAttempt() != 0
		})
		must(t, primary.Kill(t.Context()))
		end()
		c.Eventually("another server restarts the move", func() bool { return len(c.Events(other, "move-restarted", since)) > 0 })
		must(t, primary.Start(t.Context()))
		awaitStore(c, other, "moving", store)
		uri, end, err = c.Connect(other, "moving")
		must(t, err)
		fioVerify(t, uri, pattern+1, "--verify_only")
		end()
	}
}

// cephMachineFailover kills or pauses the machine's server ten times. The watcher fails the test if a
// guest finds a lower count on its disk than an earlier guest had synced.
func cephMachineFailover(t *testing.T, c *harness.Cluster) {
	home := startCephCounter(t, c)
	w := c.Watch(port, c.Servers()...)
	for round := range 10 {
		awaitCount(c, w, 5)
		c.Healthy(home, machine)
		name, fail, restore := "killed", home.Kill, func() error { return home.Start(t.Context()) }
		if round%2 == 1 {
			name, fail, restore = "paused", home.Pause, home.Resume
		}
		start := time.Now()
		must(t, fail(t.Context()))
		next := c.ByName(c.Running(c.Other(home.Name), machine, home.Name))
		t.Logf("round %d, %s %s: the volume was open and the guest started after %.1f s", round+1, home.Name, name, time.Since(start).Seconds())
		awaitCount(c, w, 5)
		must(t, restore())
		c.Alive(next, home)
		awaitSingleGuest(c)
		home = next
	}
	awaitCount(c, w, 5)
}
