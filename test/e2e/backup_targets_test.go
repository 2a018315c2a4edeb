package e2e_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/argon-cluster/argon/internal/backup/backend/backendtest"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestBackupRemoteTargets backs up and restores a volume through OpenSSH and SeaweedFS, with a broken
// connection in each transfer. It then deletes all S3 objects, and restores from the locked versions.
func TestBackupRemoteTargets(t *testing.T) {
	const weed = "build/seaweedfs/bin/weed" // installed by make needs-long
	server := backendtest.SeaweedFS(t, filepath.Join(harness.Root(t), weed))
	bucket, s3 := server.Bucket(t, true)
	sftp := backendtest.SFTP(t, t.TempDir())
	c := harness.Up(t, devcluster.Options{Servers: 1})
	dir, data := t.TempDir(), backendtest.Random(16<<20)
	file := func(name string) string { return filepath.Join(dir, name) }
	argon := func(args ...string) { c.Argon(c.S(1), args...) }
	add := func(name string, at backendtest.Target, flags ...string) {
		must(t, os.WriteFile(file(name), []byte(at.Credentials), 0o600))
		argon(append([]string{"backup", "target", "add", name, at.Spec.GetUrl(), "--credentials-file", file(name)}, flags...)...)
	}
	restore := func(target string) {
		argon("backup", "restore", "volume/data", "--target", target, "--as", target)
		argon("volume", "export", target, file(target+".raw"))
		if got, err := os.ReadFile(file(target + ".raw")); err != nil || !bytes.Equal(got, data) {
			t.Errorf("the volume restored from %s differs: %v", target, err)
		}
	}

	must(t, os.WriteFile(file("data.raw"), data, 0o600))
	argon("volume", "import", "data", file("data.raw"), "--format", "raw")
	add("sftp", sftp, "--save-key", file("sftp.key"), "--host-key", sftp.Spec.GetHostKey())
	add("s3", s3, "--save-key", file("s3.key"), "--endpoint", s3.Spec.GetEndpoint(), "--object-lock", "1d")
	for name, proxy := range map[string]*backendtest.Proxy{"sftp": sftp.Proxy, "s3": s3.Proxy} {
		proxy.CutAfter.Store(5 << 20)
		argon("backup", "create", "volume/data", "--target", name)
		proxy.CutAfter.Store(5 << 20)
		restore(name)
	}

	before := time.Now().Truncate(time.Second).Add(time.Second)
	c.Eventually("object times are later than the view", func() bool { return time.Since(before) > time.Second })
	for o := range server.Admin.ListObjectsIter(t.Context(), bucket, minio.ListObjectsOptions{Recursive: true}) {
		must(t, server.Admin.RemoveObject(t.Context(), bucket, o.Key, minio.RemoveObjectOptions{}))
	}
	c.ArgonFails(c.S(1), "backup", "show", "volume/data", "--target", "s3")
	add("rescue", s3, "--key-file", file("s3.key"), "--endpoint", s3.Spec.GetEndpoint(), "--as-of", before.Format(time.RFC3339))
	argon("backup", "verify", "--target", "rescue")
	restore("rescue")
}
