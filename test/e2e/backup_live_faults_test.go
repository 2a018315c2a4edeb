package e2e_test

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestLiveRestoreKeepsWrites reloads, migrates and fails over a machine whose restore cannot finish,
// because one chunk is unreadable. The guest's counter must never go back.
func TestLiveRestoreKeepsWrites(t *testing.T) {
	dir, scratch := t.TempDir(), t.TempDir()
	c := harness.Up(t, devcluster.Options{Servers: 3})
	s := c.S(1)
	c.Argon(s, "backup", "target", "add", "nas", dir, "--save-key", filepath.Join(scratch, "key"))

	// A backup of only the disk's last MiB reveals which object holds that chunk.
	tail := make([]byte, 1<<20)
	_, _ = rand.Read(tail)
	c.Argon(s, "volume", "create", "tail", "--size", "1MiB")
	writeVolume(t, c, s, "tail", tail)
	c.Argon(s, "backup", "create", "volume/tail")
	chunk := strings.TrimSpace(string(run(t, "find", filepath.Join(dir, "chunks"), "-type", "f", "-size", "+1000k")))

	disk := filepath.Join(scratch, "disk.raw")
	data, err := os.ReadFile(harness.TinyImage(t))
	must(t, err)
	data = append(data, make([]byte, -len(data)&(len(tail)-1))...)
	must(t, os.WriteFile(disk, append(data, tail...), 0o600))
	c.Argon(s, "image", "import", "tiny", disk)
	c.Argon(s, "machine", "create", machine, "--image", "tiny", "--memory", "128MiB", "--publish", "8080:80")
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 5)
	c.Argon(s, "machine", "stop", machine, "--force")
	c.Argon(s, "backup", "create", "machine/"+machine)
	must(t, os.Rename(chunk, filepath.Join(scratch, "chunk")))
	must(t, os.Symlink(filepath.Base(chunk), chunk)) // The loop causes a transient error.

	c.Argon(s, "backup", "restore", "machine/"+machine, "--replace", "--live", "--no-wait")
	home := c.ByName(c.Running(s, machine))
	awaitCount(c, w, 5)
	if said := c.ArgonFails(s, "snapshot", "create", machine, "early"); !strings.Contains(said, "still being restored") {
		t.Errorf("a snapshot during the restore: %s", said)
	}
	must(t, home.Reload())
	awaitCount(c, w, 30)
	must(t, c.WaitReady(t.Context()))
	next := c.Other(home.Name)
	c.Migrate(home, machine, next)
	awaitCount(c, w, 5)
	c.Healthy(home, machine)
	must(t, next.Kill(t.Context()))
	c.Running(home, machine, next.Name)
	awaitCount(c, w, 5)

	must(t, os.Rename(filepath.Join(scratch, "chunk"), chunk))
	c.Eventually("the restore finishes", func() bool {
		v, err := c.Volume(home, machine)
		return err == nil && v.GetStatus().GetRestore() == nil
	})
	awaitCount(c, w, 5)
	w.Stop()
	c.Argon(home, "snapshot", "create", machine, "restored")
	c.Argon(home, "volume", "create", "check", "--snapshot", machine+"/restored", "--replicas", "1")
	if !bytes.HasPrefix(content(t, c, home, "check")[len(data):], tail) {
		t.Error("the last chunk was not restored")
	}
}

// TestLiveRestoreWithDamage expects the job to report a missing chunk, and lets the restore finish without it.
func TestLiveRestoreWithDamage(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, devcluster.Options{Servers: 1})
	c.do("volume create disk --size 8MiB --replicas 1")
	data := make([]byte, 2<<20)
	_, _ = rand.Read(data[1<<20:])
	writeVolume(t, c.Cluster, c.s, "disk", data)
	c.do("machine create vm --volume disk --memory 128MiB --stopped")
	c.fails("volume set disk --allow-damage", "has no live restore")
	c.job("create machine/vm")
	chunks, _ := c.target.Chunks(1 << 20)
	must(t, os.Remove(chunks[0]))

	j := c.AwaitBackupJob(c.s, c.job("restore machine/vm --replace --live --no-wait"), nil)
	c.contains(j.GetResult(), "set --allow-damage on the volume")
	c.Running(c.s, "vm")
	c.do("volume set disk --allow-damage")
	c.Eventually("the lost range is listed", func() bool { return strings.Contains(c.do("volume show disk"), "bytes 1048576-2097151 may be missing") })
}
