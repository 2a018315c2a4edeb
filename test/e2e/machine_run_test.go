package e2e_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestMachineRun runs an app image in its own machine, configured by the image and by flags. The
// machine must live-migrate, keep its data across a server failure, and shut down when its virtual
// power button is pressed.
func TestMachineRun(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	must(t, os.Symlink(harness.Kernel(t), filepath.Join(s.Dir, "kernel")))
	password := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(password, []byte("first-word"), 0o600))
	c.Argon(s, "secret", "set", "password", "--file", password)
	c.Argon(s, "machine", "run", "web", appArchive(t), "--memory", "128MiB", "--publish", "8080:80", "--env", "COLOR=red",
		"--volume", "numbers:/data,size=1GiB", "--volume", "more:/more,size=1GiB,xfs",
		"--secret", "password", "--secret", "password:/etc/password", "--env-secret", "PASSWORD=password", "--", "hello", "you")

	get := func(path string) (page string) {
		t.Helper()
		c.Eventually("the app responds", func() bool {
			for _, s := range c.Servers() {
				if page = c.Get("http://" + s.Address + ":8080" + path); page != "" {
					return true
				}
			}
			return false
		})
		return page
	}
	if page := get("/"); page != "web hello you" {
		t.Errorf("unexpected response %q", page)
	}
	if env := get("/env"); !strings.Contains(env, "COLOR=red") || !strings.Contains(env, "SHAPE=round") {
		t.Errorf("unexpected environment %q", env)
	}
	if env := get("/env") + "\n"; !strings.Contains(env, "PASSWORD=first-word\n") {
		t.Errorf("environment lacks the secret: %q", env)
	}
	for _, path := range []string{"/run/secrets/password", "/etc/password"} {
		if text := get("/file" + path); !strings.Contains(text, " first-word ") {
			t.Errorf("secret file %s contains %q", path, text)
		}
	}
	if mounts := get("/file/proc/mounts"); !strings.Contains(mounts, " /more xfs ") || !strings.Contains(mounts, " /data ext4 ") {
		t.Errorf("unexpected mounts: %s", mounts)
	}
	if who := get("/who"); who != "7 8 /data" {
		t.Errorf("unexpected user, group or working directory: %s", who)
	}
	number := func() int {
		t.Helper()
		n, err := strconv.Atoi(get("/add"))
		must(t, err)
		return n
	}
	c.Migrate(s, "web", c.Other(c.Running(s, "web")))
	before := number()

	home := c.ByName(c.Running(s, "web"))
	other := c.Other(home.Name)
	must(t, home.Kill(t.Context()))
	c.Running(other, "web", home.Name)
	if after := number(); after <= before {
		t.Errorf("counter is %d after the failover, want more than %d", after, before)
	}

	if err := c.ArgonFails(other, "secret", "rm", "password"); !strings.Contains(err, "used by machine web") {
		t.Errorf("removing a secret in use: %s", err)
	}

	c.Argon(other, "machine", "stop", "web")
	last := ""
	c.Eventually("the final console output is kept", func() bool {
		last, _ = other.Exec(t.Context(), "machine", "console", "web")
		return strings.Contains(last, "Power down")
	})
	if !strings.Contains(last, "was killed by SIGTERM") {
		t.Errorf("unexpected final console output %q", last)
	}
}

// appArchive builds an image of the test program, with its runtime configuration, in the format of
// docker save.
func appArchive(t *testing.T) string {
	t.Helper()
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		var files bytes.Buffer
		app, err := os.ReadFile(harness.Program(t))
		w := tar.NewWriter(&files)
		err = errors.Join(err,
			w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: "data/", Mode: 0o700, Uid: 7, Gid: 8}),
			w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: "bin/program", Mode: 0o755, Size: int64(len(app))}))
		_, werr := w.Write(app)
		return io.NopCloser(&files), errors.Join(err, werr, w.Close())
	})
	must(t, err)
	img, err := mutate.AppendLayers(empty.Image, layer)
	must(t, err)
	img, err = mutate.Config(img, v1.Config{
		Entrypoint: []string{"program"}, Cmd: []string{"nothing"}, Env: []string{"PATH=/bin", "SHAPE=round"}, User: "7:8", WorkingDir: "/data",
	})
	must(t, err)
	tag, err := name.NewTag("example.org/program:1")
	must(t, err)
	path := filepath.Join(t.TempDir(), "program.tar")
	must(t, tarball.WriteToFile(path, tag, img))
	return path
}
