package e2e_test

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestCephBackup backs up and restores RBD volumes and a share in CephFS.
func TestCephBackup(t *testing.T) {
	dir := t.TempDir()
	c := startCephShare(t, 1)
	c.argon("backup target add nas", dir, "--save-key", filepath.Join(t.TempDir(), "key"))
	t.Run("share", func(t *testing.T) { cephShare{c.For(t)}.checkShareBackup(dir) })
	t.Run("volume", func(t *testing.T) { cephShare{c.For(t)}.checkVolumeBackup() })
}

func (c cephShare) backUp(subject string) *argonv1.Backup {
	c.T.Helper()
	c.argon("backup create", subject)
	res, err := c.API(c.S(1)).Backups.GetBackup(c.T.Context(), &argonv1.GetBackupRequest{Name: subject})
	must(c.T, err)
	b := res.GetBackup().GetBackup()
	c.T.Logf("%s: read %d bytes, uploaded %d", subject, b.GetReadBytes(), b.GetUploadedBytes())
	return b
}

// checkVolumeBackup uses a clone of an image, so most of the volume's data is in its RBD parent.
func (c cephShare) checkVolumeBackup() {
	t, s := c.T.(*testing.T), c.S(1)
	original, file := make([]byte, 32<<20), filepath.Join(t.TempDir(), "base.raw")
	_, _ = rand.Read(original[1<<20 : 24<<20])
	must(t, os.WriteFile(file, original, 0o600))
	c.argon("image import base --format raw", file)
	c.argon("volume create db --image base --store big")
	first := c.backUp("volume/db")

	changed := bytes.Clone(original)
	_, _ = rand.Read(changed[1<<20:][:4096])
	clear(changed[4<<20 : 8<<20]) // A whole RADOS object, which the clone has never written.
	writeVolume(t, c.Cluster, s, "db", changed[:8<<20])
	if read := c.backUp("volume/db").GetReadBytes(); read > 8<<20 {
		t.Errorf("the incremental backup read %d bytes", read)
	}
	c.Eventually("only the base of the next backup is kept", func() bool {
		v, err := c.Volume(s, "db")
		return err == nil && len(v.GetStatus().GetSnapshots()) == 1 && len(v.GetStatus().GetRbdImages()[0].GetSnapshotGenerations()) == 1
	})

	c.argon("backup restore volume/db --as big")
	c.argon("backup restore --as mirror --store mirror --replicas 1", first.GetId())
	for store, want := range map[string][]byte{"big": changed, "mirror": original} {
		if awaitStore(c.Cluster, s, store, store); !bytes.Equal(content(t, c.Cluster, s, store), want) {
			t.Errorf("the volume that was restored to store %s differs from its backup", store)
		}
	}
	c.argon("volume rm db")
}

func (c cephShare) checkShareBackup(repository string) {
	const list = `cd /data; find . | sort | xargs stat -c '%N %A %u:%g %h %Y'; md5sum large dir/file`
	c.argon("app run web " + shellImage(c.T.(*testing.T)) + " --stop-timeout 1s --share home:/data -- sleep 9999")
	c.in("web", `cd /data; mkdir -m 750 dir; echo first >dir/file; chown -R 12:34 dir; ln dir/file hard; ln -s /etc out; mkfifo pipe
		dd if=/dev/urandom of=large bs=1M count=12 conv=fsync`)
	c.backUp("share/home")
	c.in("web", "seq 1000 >>/data/dir/file")
	want := c.in("web", list)
	if uploaded := c.backUp("share/home").GetUploadedBytes(); uploaded > 1<<20 {
		c.T.Errorf("a small change uploaded %d bytes", uploaded)
	}
	c.eventuallyIn("web", `test -z "$(ls /data/.snap)"`)

	c.argon("backup restore share/home --as copy")
	c.argon("app run reader --image web --stop-timeout 1s --share copy:/data -- sleep 9999")
	if got := c.in("reader", list); got != want {
		c.T.Errorf("restored files:\n%s\nwant:\n%s", got, want)
	}
	c.refuses("backup restore share/home --as other --store mirror", "not a Ceph store")

	run(c.T.(*testing.T), "find", filepath.Join(repository, "chunks"), "-type", "f", "-size", "+1000k", "-delete", "-quit")
	c.refuses("backup restore share/home --as damaged", "missing")
	c.Eventually("the incomplete share is removed", func() bool { return !strings.Contains(c.argon("share ls"), "damaged") })
	c.argon("backup restore share/home --as damaged --allow-damage")
	if jobs := c.argon("backup job ls -o json"); !strings.Contains(jobs, "/large") {
		c.T.Errorf("no job lists the damaged file: %s", jobs)
	}
}
