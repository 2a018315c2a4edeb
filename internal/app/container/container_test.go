package container_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/app/container/setup"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// timeout bounds the wait for an expected event.
const timeout = 30 * time.Second

// TestMain also acts as the shim and the setup helper, which tests start as a server does.
func TestMain(m *testing.M) {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for name, run := range map[string]func() error{
		"shim":  func() error { return container.RunShim(os.Args[2:], os.Stderr) },
		"setup": func() error { return setup.Run(ctx, os.Args[2:], os.Stderr) },
	} {
		if len(os.Args) < 2 || os.Args[1] != name {
			continue
		}
		if err := run(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	stop()
	goleak.VerifyTestMain(m)
}

// host combines an Engine with the supervisor's process management.
type host struct {
	*container.Engine
	processes *proc.Processes
	limits    bool // whether memory limits are supported
	dir, root string
	// The "groups" field is the name of the cgroup tree. killSupervisor simulates what the kernel
	// does when the supervisor dies.
	groups         string
	killSupervisor func()
}

func newHost(t *testing.T) *host {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("running containers requires root")
	}
	for _, app := range []string{"runc", "busybox"} {
		if _, err := exec.LookPath(app); err != nil {
			t.Skipf("needs %s", app)
		}
	}
	h := &host{dir: t.TempDir(), groups: fmt.Sprintf("argon-test-container-%d-%d", os.Getpid(), time.Now().UnixNano())}
	tree, err := cgroup.Open(cgroup.Options{Name: h.groups})
	if err != nil {
		t.Fatal(err)
	}
	thread := proc.NewThread()
	h.killSupervisor = sync.OnceFunc(thread.Close)
	_, h.limits = tree.Limits()
	h.processes = proc.New(proc.Options{
		Thread: thread, Tree: tree, Env: os.Environ(), Allowed: func() error { return nil }, File: func(string) *os.File { return nil },
		OnExit: func(proc.Exit) {}, Log: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(func() {
		h.processes.Close()
		h.killSupervisor()
		tree.Close()
	})
	h.root = busybox(t)
	h.Engine = h.engine()
	return h
}

// engine returns a new Engine, as a newly started daemon would create.
func (h *host) engine() *container.Engine {
	return container.New(container.Options{
		Runner: runner{h.processes}, Shim: []string{os.Args[0], "shim"}, Setup: []string{os.Args[0], "setup"}, Dir: func(id string) string { return filepath.Join(h.dir, id) },
	})
}

// runner stands in for the daemon's supervisor client.
type runner struct{ *proc.Processes }

func (r runner) Start(_ context.Context, p proc.Process) (int, error) {
	start, err := r.Reserve(p.ID)
	if err != nil {
		return 0, err
	}
	return start(p)
}

func (r runner) List(context.Context) ([]proc.Running, error) { return r.Processes.List(), nil }

func (r runner) Limit(_ context.Context, id string, l cgroup.Limits) error {
	return r.Processes.Limit(id, l)
}

func (r runner) Exit(id string) *proc.Exit {
	var e proc.Exits
	for _, one := range r.Exits() {
		e.Add(one)
	}
	return e.Find(id)
}

// busybox returns an image root directory with a shell and basic commands.
func busybox(t *testing.T) string {
	t.Helper()
	path, err := exec.LookPath("busybox")
	if err != nil {
		t.Fatal(err)
	}
	img, err := rootfs.Load(path, rootfs.LoadOptions{Name: "bin/busybox"})
	if err != nil {
		t.Fatal(err)
	}
	defer img.Close()
	tree, err := rootfs.Unpack(t.Context(), img, filepath.Join(t.TempDir(), "image"), 1<<30, nil)
	if err != nil {
		t.Fatal(err)
	}
	const commands = "cat dd echo false grep head hostname id ip kill ls mount nc ping ps pwd sh sleep stat stty sync tail test touch tr true"
	for _, name := range strings.Fields(commands) {
		if err := os.Symlink("busybox", filepath.Join(tree.Root, "bin", name)); err != nil {
			t.Fatal(err)
		}
	}
	return tree.Root
}

func (h *host) run(t *testing.T, s container.Spec) *container.Container {
	t.Helper()
	if s.ID == "" {
		s.ID = "a"
	}
	if s.Root == "" {
		s.Root = h.root
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	c, err := h.Create(ctx, s)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(ctx); err != nil {
		t.Fatal(err)
	}
	return c
}

func wait(t *testing.T, c *container.Container) container.Exit {
	t.Helper()
	select {
	case <-c.Done():
	case <-time.After(timeout):
		t.Fatal("timed out waiting for the container to exit")
	}
	exit, err := c.Exit()
	if err != nil {
		t.Fatal(err)
	}
	return exit
}

// log returns a container's log.
func (h *host) log(t *testing.T, id string) string {
	t.Helper()
	var b bytes.Buffer
	err := h.ReadLog(t.Context(), id, logfile.Query{}, func(l container.Line) error {
		fmt.Fprintf(&b, "%s %s\n", l.Stream, l.Text)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}
