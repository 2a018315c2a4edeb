package e2e_test

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestPodmanParity runs small images under Podman and under Argon, and compares their output and
// exit codes. Every difference must be documented.
func TestPodmanParity(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	if _, err := exec.LookPath("podman"); err != nil {
		t.Skip("needs podman")
	}
	reference, err := os.ReadFile(filepath.Join(harness.Root(t), "docs/reference/docker.md"))
	must(t, err)
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true})
	base, p := parityBase(t), newPodman(t)
	for _, one := range parityCases {
		t.Run(one.name, func(t *testing.T) {
			archive := one.archive(t, base)
			want, got := p.run(t, one, archive), one.runInArgon(c.For(t), archive)
			switch {
			case want.code != one.code:
				t.Errorf("Podman: %v, want exit code %d", want, one.code)
			case one.differs == "":
				if got != want {
					t.Errorf("\nArgon:  %v\nPodman: %v", got, want)
				}
			case !strings.Contains(got.String(), one.argon) || strings.Contains(want.String(), one.argon):
				t.Errorf("want %q only from Argon\nArgon:  %v\nPodman: %v", one.argon, got, want)
			case !bytes.Contains(reference, []byte("\n| "+one.differs+" |")):
				t.Errorf("the reference does not list the difference %q", one.differs)
			}
		})
	}
}

// parityResult is the observable result of running a container.
type parityResult struct {
	stdout, stderr string
	code           int
}

func (r parityResult) String() string {
	return fmt.Sprintf("exit code %d, stdout %.1500q, stderr %.500q", r.code, r.stdout, r.stderr)
}

func resultOfCommand(t testing.TB, cmd *exec.Cmd) parityResult {
	t.Helper()
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return parityResult{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// parityBase returns an image with BusyBox, an ordinary user, and a setuid su.
func parityBase(t *testing.T) v1.Image {
	t.Helper()
	program, err := os.ReadFile("/bin/busybox")
	must(t, err)
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	add := func(path string, mode int64, data string) {
		must(t, w.WriteHeader(&tar.Header{Name: path, Mode: mode, Size: int64(len(data))}))
		_, err := io.WriteString(w, data)
		must(t, err)
	}
	for dir, mode := range map[string]int64{"bin/": 0o755, "etc/": 0o755, "setuid/": 0o755, "tmp/": 0o1777} {
		add(dir, mode, "")
	}
	add("bin/busybox", 0o755, string(program))
	add("setuid/su", 0o4755, string(program))
	add("etc/passwd", 0o644, "root::0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n")
	add("etc/group", 0o644, "root:x:0:\napp:x:1001:\nlog:x:1002:app\n")
	for _, applet := range []string{"dd", "echo", "grep", "sh"} { // the shell finds the others itself
		must(t, w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: "bin/" + applet, Linkname: "busybox"}))
	}
	must(t, w.Close())
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithCompressedCaching)
	must(t, err)
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"}})
	must(t, err)
	img, err = mutate.AppendLayers(img, layer)
	must(t, err)
	return img
}

// archive writes the case's image in the format of `docker save`.
func (p parityCase) archive(t *testing.T, base v1.Image) string {
	t.Helper()
	if p.script != "" {
		p.image.Cmd = []string{"/bin/sh", "-c", p.script}
	}
	img, err := mutate.Config(base, p.image)
	must(t, err)
	tag, err := name.NewTag("example.org/" + p.name + ":1")
	must(t, err)
	path := filepath.Join(t.TempDir(), p.name+".tar")
	must(t, tarball.WriteToFile(path, tag, img))
	return path
}

func (p parityCase) runInArgon(c *harness.Cluster, archive string) parityResult {
	s := c.S(1)
	logs := func() parityResult {
		return resultOfCommand(c.T, s.Command(c.T.Context(), "app", "logs", p.name, "--raw", "--lines", "0"))
	}
	run := append([]string{"app", "run", p.name, archive}, strings.Fields(p.flags+" "+p.argonFlags)...)
	if p.stop {
		c.Argon(s, run...)
		c.Eventually("the app is ready", func() bool { return logs().stdout != "" })
		c.Argon(s, "app", "stop", p.name)
		return logs()
	}
	c.Argon(s, slices.Concat(run, []string{"--job", "--no-wait", "--"}, strings.Fields(p.args))...)
	var task *argonv1.TaskResult
	c.Eventually("the task has ended", func() bool {
		v, _ := c.View(s, p.name)
		for _, i := range v.GetStatus().GetInstances() {
			task = i.GetStatus().GetInstanceOf().GetResult()
		}
		return task != nil
	})
	result := logs()
	result.code = int(task.GetCode())
	return result
}

// podmanHost runs Podman with its own storage and without a network.
type podmanHost struct{ dir string }

func newPodman(t *testing.T) podmanHost {
	dir, err := os.MkdirTemp("", "podman") // Podman limits the length of the path.
	must(t, err)
	must(t, os.Symlink(filepath.Join(harness.Root(t), "test/e2e/testdata"), filepath.Join(dir, "testdata")))
	p := podmanHost{dir}
	t.Cleanup(func() {
		must(t, errors.Join(p.command(context.Background(), "rm", "--all", "--force", "--time", "0").Run(), os.RemoveAll(dir)))
	})
	return p
}

func (p podmanHost) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "podman", append([]string{
		"--root", p.dir + "/root", "--runroot", p.dir + "/run", "--tmpdir", p.dir + "/tmp", "--storage-driver", "vfs",
		"--runtime", "runc", "--cgroup-manager", "cgroupfs", "--events-backend", "none",
	}, args...)...)
	cmd.Dir = p.dir // conmon leaves a file in the working directory after an OOM kill
	return cmd
}

func (p podmanHost) run(t *testing.T, c parityCase, archive string) parityResult {
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	podman := func(args ...string) parityResult { return resultOfCommand(t, p.command(ctx, args...)) }
	// Podman's default ulimits need CAP_SYS_RESOURCE, which a test host may lack.
	flags := fmt.Sprintf("run --quiet --name %s --hostname %[1]s-1 --network none --log-driver k8s-file --ulimit nofile=1024 --ulimit nproc=4096 --detach=%t %s %s",
		c.name, c.stop, c.flags, c.podmanFlags)
	result := podman(slices.Concat(strings.Fields(flags), []string{"docker-archive:" + archive}, strings.Fields(c.args))...)
	if !c.stop || result.code != 0 {
		return result
	}
	for podman("logs", c.name).stdout == "" {
		must(t, ctx.Err())
	}
	podman("stop", c.name)
	return podman("logs", c.name)
}
