package container_test

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container"
)

// The shim dials a relay's socket as root, so it must not follow a symlink that the container
// created.
func TestRelayDoesNotFollowSymlink(t *testing.T) {
	h := newHost(t)
	admin, dir := filepath.Join(t.TempDir(), "admin.sock"), t.TempDir()
	l, err := net.Listen("unix", admin)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "admin API") })}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	s := shell("busybox ln -s " + admin + " /run/argon/s.sock && echo planted && busybox wget -q -O - http://127.0.0.1:12379/")
	s.Mounts = []container.Mount{{Source: dir, Target: "/run/argon"}}
	s.Relays = []container.Relay{{Port: 12379, Socket: filepath.Join(dir, "s.sock")}}
	wait(t, h.run(t, s))
	if got := h.log(t, "a"); !strings.Contains(got, "planted") || strings.Contains(got, "admin API") {
		t.Errorf("the container printed %q", got)
	}
}

func TestImageCannotRedirectDev(t *testing.T) {
	h := newHost(t)
	canary := t.TempDir()
	if err := errors.Join(os.Chmod(filepath.Dir(canary), 0o755), os.Chmod(canary, 0o777), os.Symlink(canary, filepath.Join(h.root, "dev"))); err != nil {
		t.Fatal(err)
	}
	_, err := h.Create(t.Context(), container.Spec{ID: "a", Root: h.root, Args: []string{"true"}})
	if err == nil || !strings.Contains(err.Error(), "/dev is not a directory") {
		t.Errorf("got %v, want an error about /dev", err)
	}
	if entries, err := os.ReadDir(canary); err != nil || len(entries) > 0 {
		t.Errorf("the host's directory contains %v (read error: %v)", entries, err)
	}
}

func TestWritableLayerIsLimited(t *testing.T) {
	h := newHost(t)
	s := shell("dd if=/dev/zero of=/small bs=1M count=8 && echo fits; dd if=/dev/zero of=/big bs=1M count=16")
	s.LayerBytes = 16 << 20
	wait(t, h.run(t, s))
	if got := h.log(t, "a"); !strings.Contains(got, "out fits") || !strings.Contains(got, "No space left on device") {
		t.Errorf("the container printed %q", got)
	}
	eventually(t, "the layer's loop device is released", func() bool {
		files, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
		for _, f := range files {
			if name, _ := os.ReadFile(f); strings.Contains(string(name), h.dir) {
				return false
			}
		}
		return true
	})
}

// TestProcessesAreLimited checks that each user in a container can start at most PidsLimit
// processes, and that the cgroup limits all users together.
func TestProcessesAreLimited(t *testing.T) {
	h := newHost(t)
	s := shell("sleep 3600")
	s.PidsLimit = 100
	c := h.run(t, s)
	fork := func(user string, n int) bool {
		t.Helper()
		script := fmt.Sprintf("i=0; while [ $i -lt %d ]; do sleep 3600 >/dev/null 2>&1 & i=$((i+1)); done", n)
		exit, err := c.Exec(t.Context(), container.ExecOptions{Args: []string{"sh", "-c", script}, User: user})
		return err == nil && exit.Code == 0
	}
	if fork("1", 110) {
		t.Error("one user started 110 processes")
	}
	if status, err := c.Status(t.Context()); err != nil || status != container.Running {
		t.Fatalf("after a fork bomb the status is %q, %v", status, err)
	}
	if fork("2", 80) {
		t.Error("two users started 180 processes")
	}
}

// TestTerminalsAreLimited checks that a container's pseudo-terminals are limited, because all
// containers share one kernel pool.
func TestTerminalsAreLimited(t *testing.T) {
	h := newHost(t)
	wait(t, h.run(t, shell("busybox grep devpts /proc/mounts")))
	if got := h.log(t, "a"); !strings.Contains(got, "max=256") {
		t.Errorf("the container printed %q", got)
	}
}

// TestAddedCapabilities sets the host name, which both the kernel and the seccomp profile allow only
// with CAP_SYS_ADMIN. Only root gets an added capability.
func TestAddedCapabilities(t *testing.T) {
	for name, added := range map[string][]string{"default": nil, "added": {"SYS_ADMIN"}} {
		t.Run(name, func(t *testing.T) {
			s := shell("sleep 3600")
			s.AddCapabilities = added
			c := newHost(t).run(t, s)
			for _, o := range []container.ExecOptions{
				{Args: []string{"hostname", "other"}},
				{Args: []string{"hostname", "other"}, User: "1"},
				{Args: []string{"grep", "CapEff:.*a02425fb", "/proc/1/status"}},
			} {
				if exit, err := c.Exec(t.Context(), o); err != nil || (exit.Code == 0) != (added != nil && o.User == "") {
					t.Errorf("%q as user %q: exit status %d, %v", o.Args, o.User, exit.Code, err)
				}
			}
		})
	}
}
