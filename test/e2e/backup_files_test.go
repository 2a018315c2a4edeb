package e2e_test

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestBackupFiles extracts files from crash-consistent backups of an app, a share and a machine.
func TestBackupFiles(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true})
	s, dir, key := c.S(1), t.TempDir(), filepath.Join(t.TempDir(), "key")
	want := func(text string, args ...string) {
		t.Helper()
		if got := c.Argon(s, append([]string{"backup"}, args...)...); !strings.Contains(got, text) {
			t.Errorf("backup %v: got %q, want %q", args, got, text)
		}
	}
	c.Argon(s, "backup", "target", "add", "nas", dir, "--save-key", key)

	// The instances run on different servers, so the job flushes one of them remotely.
	c.Argon(s, "project", "create", "shop")
	c.Argon(s, "--project=shop", "app", "run", "web", harness.Program(t), "--instances", "2", "--volume", "data-{instance}:/data,size=64MiB")
	for _, n := range []string{"1", "2"} {
		c.Argon(s, "--project=shop", "app", "exec", "web", "--instance", n, "--", "/web", "write", "/data/"+n, "unsynced "+n)
	}
	c.Argon(s, "--project=shop", "backup", "create", "app/web")
	want("unsynced 1", "extract", "app/web", "/data/1", "--project=shop")
	want("unsynced 2", "extract", "app/web", "/2", "--project=shop")
	if got := c.ArgonFails(s, "backup", "files", "app/web", "/", "--project=shop"); !strings.Contains(got, "data-1, data-2 with --file-system") {
		t.Errorf("listing an ambiguous path: %s", got)
	}

	c.Argon(s, "image", "import", "nfs", harness.NFSImage(t))
	c.Argon(s, "share", "create", "home", "--size", "320MiB")
	c.Argon(s, "machine", "create", "dev", "--image", "nfs", "--memory", "160MiB")
	c.Argon(s, "share", "allow", "home", "machine/dev")
	dev := newShareClient(c, s, "dev")
	dev.mount(shareView(c, s, "home"))
	dev.must("mkdir /mnt/home/alice && echo recent >/mnt/home/alice/notes && truncate -s 10G /mnt/home/huge")
	c.Argon(s, "backup", "create", "share/home", "machine/dev")
	want("alice/", "files", "share/home")
	want("recent", "extract", "share/home", "/alice/notes")
	want("alice/notes", "extract", "share/home", "/alice", "--repository", dir, "--key-file", key)
	want("lost+found/", "files", "machine/dev", "/")

	// Stalled downloads exhaust only their own project's limit, and only until they end.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for n := range 3 {
		stream, err := c.API(s).Backups.ExtractBackupFile(ctx, &argonv1.ExtractBackupFileRequest{Name: "share/home", Path: "/huge"})
		must(t, err)
		if stream.Receive() != (n < 2) {
			t.Errorf("download %d: %v", n, stream.Err())
		}
	}
	want("data-1", "files", "app/web", "--project=shop")
	cancel()
	c.Eventually("the downloads have ended", func() bool {
		_, err := s.Exec(t.Context(), "backup", "files", "share/home")
		return err == nil
	})
}
