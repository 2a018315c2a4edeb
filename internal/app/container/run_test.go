package container_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/host/proc"
)

func shell(script string) container.Spec { return container.Spec{Args: []string{"sh", "-c", script}} }

// eventually waits until a condition is true.
func eventually(t *testing.T, what string, is func() bool) {
	t.Helper()
	for deadline := time.Now().Add(timeout); !is(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// A container exits with its main process's code, and its output is logged by stream.
func TestRuns(t *testing.T) {
	h := newHost(t)
	c := h.run(t, shell("echo hello; echo oops >&2; exit 7"))
	if exit := wait(t, c); exit.Code != 7 || exit.Signal != "" || exit.Error != "" || exit.At.IsZero() {
		t.Errorf("got %+v", exit)
	}
	if got := h.log(t, "a"); !strings.Contains(got, "out hello\n") || !strings.Contains(got, "err oops\n") {
		t.Errorf("got log %q", got)
	}
	if _, err := h.Find(t.Context(), "a"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Find after exit: got %v, want ErrNotExist", err)
	}
	if _, err := c.Status(t.Context()); !errors.Is(err, container.ErrEnded) {
		t.Errorf("Status after exit: got %v, want ErrEnded", err)
	}
}

// A container can neither see nor change the host's processes, networks, mounts or sysctls. Its
// root user is unprivileged on the host.
func TestIsolation(t *testing.T) {
	h := newHost(t)
	c := h.run(t, shell(`
echo keepers $(ps | grep -c '[c]ontainer.test')
echo net $(ls /sys/class/net)
echo host $(hostname)
mount -t tmpfs x /tmp 2>/dev/null || echo no mount
echo 1 2>/dev/null > /proc/sys/kernel/panic || echo no settings
ls /dev/vda /dev/sda /dev/loop0 2>/dev/null || echo no disks
echo users $(cat /proc/self/uid_map)
echo $(grep -e Seccomp: -e NoNewPrivs /proc/self/status) $(ulimit -u)
sleep 3600`))
	eventually(t, "the script has finished its checks", func() bool { return strings.Contains(h.log(t, "a"), "Seccomp") })
	lines := strings.Split(strings.ReplaceAll(h.log(t, "a"), "out ", ""), "\n")
	want := []string{"keepers 0", "net lo", "host a", "no mount", "no settings", "no disks", "", "NoNewPrivs: 0 Seccomp: 2 2048", ""}
	users := strings.Fields(lines[6])
	if lines[6] = ""; !slices.Equal(lines, want) {
		t.Errorf("got %q, want %q", lines, want)
	}
	if len(users) != 4 || users[1] != "0" || len(users[2]) != 10 || users[3] != "65536" {
		t.Errorf("got uid_map %q", users)
	}
	if err := c.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if exit, err := c.Exit(); err != nil || exit.Signal != "SIGKILL" || exit.Code != 137 {
		t.Errorf("after Kill: exit = %+v, err = %v", exit, err)
	}
}

// pids returns the host processes whose command line contains text.
func pids(t *testing.T, text string) []int {
	t.Helper()
	all, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	var found []int
	for _, path := range all {
		data, err := os.ReadFile(path)
		if err != nil || !bytes.Contains(data, []byte(text)) {
			continue
		}
		pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
		if err != nil {
			t.Fatal(err)
		}
		found = append(found, pid)
	}
	return found
}

// The test kills a container in two ways: it kills the shim, and it makes the supervisor kill all
// workloads as on lease expiry. No process of the container may survive, not even a process that
// has left its Unix session. Nothing may be left on the host.
func TestExitsWithShim(t *testing.T) {
	h := newHost(t)
	mark := fmt.Sprint(3600 + os.Getpid())
	for name, kill := range map[string]func(pid int) error{
		"shim": func(pid int) error { return unix.Kill(pid, unix.SIGKILL) },
		"all":  func(int) error { h.processes.KillAll(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			c := h.run(t, shell("(sleep "+mark+" &) ; sleep "+mark+" & sleep "+mark))
			eventually(t, "three sleep processes are running", func() bool { return len(pids(t, "sleep\x00"+mark)) == 3 })
			if err := kill(c.PID()); err != nil {
				t.Fatal(err)
			}
			<-c.Done()
			if left := pids(t, "sleep\x00"+mark); len(left) > 0 {
				t.Errorf("%d processes survived", len(left))
			}
			mounts, err := os.ReadFile("/proc/self/mountinfo")
			if err != nil || bytes.Contains(mounts, []byte(h.dir)) || bytes.Contains(mounts, []byte(" /dev/shm/")) {
				t.Errorf("err = %v; want no container mounts on the host:\n%s", err, mounts)
			}
		})
	}
}

// A restarted daemon adopts a running container, and the log has no gap.
func TestAdoptAfterDaemonRestart(t *testing.T) {
	h := newHost(t)
	h.run(t, shell("i=0; while [ $i -lt 300 ]; do echo $i; i=$((i+1)); sleep 0.001; done; sleep 3600"))
	next := h.engine()
	all, err := next.List(t.Context())
	if err != nil || len(all) != 1 || all[0].ID() != "a" {
		t.Fatalf("List() = %v, %v", all, err)
	}
	c := all[0]
	if status, err := c.Status(t.Context()); err != nil || status != container.Running {
		t.Errorf("Status() = %q, %v", status, err)
	}
	if _, err := next.Create(t.Context(), container.Spec{ID: "a", Root: h.root, Args: []string{"true"}}); !errors.Is(err, proc.ErrExists) {
		t.Errorf("Create with a duplicate ID: got %v, want ErrExists", err)
	}
	eventually(t, "the script has counted to 299", func() bool { return strings.Contains(h.log(t, "a"), "out 299\n") })
	var want strings.Builder
	for i := range 300 {
		fmt.Fprintf(&want, "out %d\n", i)
	}
	if got := h.log(t, "a"); got != want.String() {
		t.Errorf("log has a gap:\n%s", got)
	}
	if err := c.Stop(t.Context(), 10*time.Millisecond); err != nil {
		t.Fatal(err)
	}
	if exit, err := c.Exit(); err != nil || exit.Signal != "SIGKILL" {
		t.Errorf("Exit() = %+v, %v", exit, err)
	}
}

// Stop sends the configured stop signal and honours the grace period.
func TestStop(t *testing.T) {
	h := newHost(t)
	s := shell("trap 'echo bye; exit 3' QUIT; echo ready; while :; do sleep 0.01; done")
	s.StopSignal = "quit"
	c := h.run(t, s)
	eventually(t, "the container is ready", func() bool { return strings.Contains(h.log(t, "a"), "ready") })
	if err := c.Stop(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	if exit := wait(t, c); exit.Code != 3 || !strings.Contains(h.log(t, "a"), "out bye") {
		t.Errorf("got exit %+v", exit)
	}
	if err := c.Stop(t.Context(), 0); err != nil {
		t.Errorf("second Stop: %v", err)
	}
	if _, err := os.Stat(filepath.Join(h.dir, "a", "layer")); !os.IsNotExist(err) {
		t.Errorf("the writable layer was not removed: %v", err)
	}
}

// A container with too little memory to start reports that as the cause.
func TestTooLittleMemory(t *testing.T) {
	h := newHost(t)
	if !h.limits {
		t.Skip("requires cgroups with memory limits")
	}
	s := shell("true")
	s.ID, s.Root, s.Limits = "a", h.root, cgroup.Limits{MemoryBytes: 4 << 20}
	if _, err := h.Create(t.Context(), s); err == nil || !strings.Contains(err.Error(), "give it more") {
		t.Errorf("with 4 MiB: %v", err)
	}
}

// The memory limit is enforced, and the exit status reports the OOM kill.
func TestMemory(t *testing.T) {
	h := newHost(t)
	if !h.limits {
		t.Skip("requires cgroups with memory limits")
	}
	s := shell("head -c 200m /dev/zero | tail > /dev/null")
	s.Limits = cgroup.Limits{MemoryBytes: 100 << 20}
	c := h.run(t, s)
	if exit := wait(t, c); !exit.OutOfMemory {
		t.Errorf("got %+v", exit)
	}
}

// Create fails promptly with the cause if a container cannot run, and leaves no process behind.
func TestCannotRun(t *testing.T) {
	h := newHost(t)
	for want, s := range map[string]container.Spec{
		`"nothing": executable file not found`: {Args: []string{"nothing"}},
		"permission denied":                    {Args: []string{"/etc/hosts"}},
		`the image has no user "web"`:          {Args: []string{"true"}, User: "web"},
		"no such file or directory":            {Args: []string{"true"}, Mounts: []container.Mount{{Source: t.TempDir() + "/missing", Target: "/x"}}},
		"no command specified":                 {},
		"two mounts at /x":                     {Args: []string{"true"}, Mounts: []container.Mount{{Source: "/tmp", Target: "/x"}, {Source: "/tmp", Target: "/x/"}}},
		`unknown signal "SIGSPARKLE"`:          {Args: []string{"true"}, StopSignal: "SIGSPARKLE"},
	} {
		s.ID, s.Root = "a", h.root
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		_, err := h.Create(ctx, s)
		cancel()
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "exited") {
			t.Errorf("got %v, want %s", err, want)
		}
		if !h.processes.Empty() {
			t.Errorf("%s: a process is still running", want)
		}
	}
}

// A file that turns out not to be executable at start is reported in the log.
func TestInvalidExecutable(t *testing.T) {
	h := newHost(t)
	s := container.Spec{Args: []string{"/no"}, Files: []container.File{{Target: "/no", Data: []byte("\x7fELF"), Mode: 0o555}}}
	if exit := wait(t, h.run(t, s)); exit.Code == 0 || !strings.Contains(h.log(t, "a"), "exec format error") {
		t.Errorf("got %+v: %s", exit, h.log(t, "a"))
	}
}

// Injected files are readable by the container's user and are never written to disk.
func TestFiles(t *testing.T) {
	h := newHost(t)
	s := shell("cat /etc/hosts /run/secret; stat -c '%a %u' /run/secret; echo x > /run/secret; ping -c 1 localhost")
	s.User, s.Files = "5", []container.File{{Target: "/run/secret", Data: []byte("hidden\n"), Mode: 0o400}}
	wait(t, h.run(t, s))
	for _, want := range []string{"out 127.0.0.1\tlocalhost\n", "out hidden\n", "out 400 5\n", "Read-only file system", "PING localhost (127.0.0.1)"} {
		if got := h.log(t, "a"); !strings.Contains(got, want) {
			t.Errorf("log %q does not contain %q", got, want)
		}
	}
	err := filepath.WalkDir(filepath.Join(h.dir, "a"), func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() && !strings.Contains(path, "/log/") {
			if data, err := os.ReadFile(path); err != nil || bytes.Contains(data, []byte("hidden")) {
				t.Errorf("%s contains the secret or is unreadable: %v", path, err)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Host files appear at their targets, owned by the container's users, and writes to them persist.
func TestMounts(t *testing.T) {
	h := newHost(t)
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "conf")
	if err := os.WriteFile(file, []byte("1"), 0o644); err != nil {
		t.Fatal(err)
	}
	s := shell("cat /etc/conf; echo 2 > /etc/conf; echo 3 > /data/deep/x; stat -c %u /data/deep/x /nobodys; echo 4 > /new; true")
	s.ReadOnly = true
	s.Mounts = []container.Mount{
		{Source: dir, Target: "/data/deep"},
		{Source: file, Target: "/etc/conf", ReadOnly: true},
		{Source: "/proc/sys", Target: "/nobodys"}, // does not support ID-mapped mounts
	}
	wait(t, h.run(t, s))
	if got := h.log(t, "a"); !strings.Contains(got, "out 10\nout 65534\n") || strings.Count(got, "Read-only file system") != 2 {
		t.Errorf("got log %q", got)
	}
	about, err := os.Stat(filepath.Join(dir, "x"))
	if err != nil {
		t.Fatal(err)
	}
	if got := owner(about); got != 0 {
		t.Errorf("file owner on disk = %d, want 0", got)
	}
}

// Files can be updated in a running container, which is signalled once per change.
func TestUpdateFiles(t *testing.T) {
	h := newHost(t)
	s := shell("trap 'cat /run/key' HUP; cat /run/key; while :; do sleep 0.1; done")
	s.User = "5:6"
	file := func(text string) []container.File {
		return []container.File{{Target: "/run/key", Data: []byte(text + "\n"), Mode: 0o400}}
	}
	s.Files = file("a long first one")
	c := h.run(t, s)
	eventually(t, "the container has read its file", func() bool { return strings.Contains(h.log(t, "a"), "out a long first one") })
	for _, text := range []string{"second", "second", "third"} {
		if err := c.UpdateFiles(t.Context(), file(text), "SIGHUP"); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the container has read "+text, func() bool { return strings.Contains(h.log(t, "a"), "out "+text) })
	}
	if got := h.log(t, "a"); got != "out a long first one\nout second\nout third\n" {
		t.Errorf("got log:\n%s", got)
	}
	if err := c.UpdateFiles(t.Context(), []container.File{{Target: "/run/other"}}, ""); err == nil {
		t.Error("updated a file that the container was started without")
	}
}

// A TCP port in a container is forwarded to a unix socket on the host. The forwarding must still
// work after a daemon restart has replaced that socket.
func TestRelay(t *testing.T) {
	h := newHost(t)
	socket := filepath.Join(t.TempDir(), "s.sock")
	answer := func(text string) *http.Server {
		l, err := net.Listen("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, text) })}
		go func() { _ = s.Serve(l) }()
		t.Cleanup(func() { _ = s.Close() })
		return s
	}
	first := answer("first")
	s := shell("while :; do wget -q -O - http://127.0.0.1:12379/; sleep 0.1; done")
	s.Relays = []container.Relay{{Port: 12379, Socket: socket}}
	h.run(t, s)
	eventually(t, "the first socket responds", func() bool { return strings.Contains(h.log(t, "a"), "out first") })
	_ = first.Close()
	answer("second")
	eventually(t, "the second socket responds", func() bool { return strings.Contains(h.log(t, "a"), "out second") })
}

func TestRelayPassesNoDescriptors(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, s := t.TempDir(), shell("sleep 60")
	r := container.Relay{Path: filepath.Join(dir, "in"), Socket: filepath.Join(dir, "out")}
	daemon, err := net.ListenUnix("unix", &net.UnixAddr{Name: r.Socket})
	must(err)
	defer daemon.Close()
	s.Relays = []container.Relay{r}
	newHost(t).run(t, s)
	client, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: r.Path})
	must(err)
	defer client.Close()
	_, err = fdpass.Send(client, []byte("x"), 0)
	must(err)
	conn, err := daemon.AcceptUnix()
	must(err)
	defer conn.Close()
	if m, err := fdpass.Receive(conn, make([]byte, 1), 1); err != nil || m.N != 1 || len(m.Files) > 0 {
		t.Errorf("got %+v, %v; want one byte and no file", m, err)
	}
}
