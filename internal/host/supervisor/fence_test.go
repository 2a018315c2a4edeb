package supervisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// blockInKernel vforks a child that neither exits nor execs, which leaves this process blocked in
// the kernel, in state D in /proc/PID/stat.
func blockInKernel() {
	_, _, errno := unix.RawSyscall6(unix.SYS_CLONE, unix.CLONE_VFORK|uintptr(unix.SIGCHLD), 0, 0, 0, 0, 0)
	if errno != 0 {
		os.Exit(1)
	}
	for { // Only the child gets here.
		_, _, _ = unix.RawSyscall(unix.SYS_PAUSE, 0, 0, 0)
	}
}

// noGroups is an environment variable assignment that hides all cgroups from the supervisor.
// v1OnlyEnv returns a similar assignment that hides only cgroup v2.
const noGroups = mountsName + "=nothing"

func v1OnlyEnv(t *testing.T) string {
	t.Helper()
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	var kept strings.Builder
	for line := range strings.Lines(string(mounts)) {
		if !strings.Contains(line, " - cgroup2 ") {
			kept.WriteString(line)
		}
	}
	return mountsName + "=" + kept.String()
}

// forEachKillMethod runs test with every mechanism for killing guests.
func forEachKillMethod(t *testing.T, test func(t *testing.T, w *harness, groups bool)) {
	for name, env := range map[string][]string{
		"cgroups": nil, "cgroup v1": {v1OnlyEnv(t)}, "process groups": {noGroups},
	} {
		t.Run(name, func(t *testing.T) {
			w := newHarness(t, "", env...)
			groups := strings.HasPrefix(w.command("about"), "cgroup v")
			if want := !strings.HasPrefix(name, "process"); groups != want {
				t.Skip("not available on this host: ", w.command("about"))
			}
			test(t, w, groups)
		})
	}
}

// child waits until a process has a child and returns the child's PID.
func (w *harness) child(of int) (pid int) {
	w.t.Helper()
	w.waitUntil(fmt.Sprintf("process %d has a child", of), func() bool {
		tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", of))
		for _, path := range tasks {
			data, _ := os.ReadFile(path)
			if fields := strings.Fields(string(data)); len(fields) > 0 {
				pid, _ = strconv.Atoi(fields[0])
				return true
			}
		}
		return false
	})
	return pid
}

// A guest and its descendants can be killed whatever state they are in. Without a freezer, a guest is
// killed when the lease expires.
func TestKillGuestInAnyState(t *testing.T) {
	t.Run("stopped", func(t *testing.T) {
		forEachKillMethod(t, func(_ *testing.T, w *harness, groups bool) {
			w.must("deadline 1h")
			guest := w.must("start a")
			w.signal(guest, unix.SIGSTOP)
			w.must("lower 0s")
			if groups {
				w.waitFrozen(guest, true)
				w.must("kill a")
			}
			w.waitExited(guest)
		})
	})
	t.Run("forked", func(t *testing.T) {
		forEachKillMethod(t, func(t *testing.T, w *harness, groups bool) {
			if !groups {
				t.Skip("a new session escapes the process group")
			}
			w.must("deadline 1h")
			guest := w.must("run a setsid --fork --wait sh -c read<" + w.fifo("never"))
			forked := w.child(guest)
			w.must("kill a")
			w.waitExited(guest)
			if alive(forked) {
				t.Error("forked child outlived the guest")
			}
		})
	})
	t.Run("blocked in the kernel", func(t *testing.T) {
		forEachKillMethod(t, func(_ *testing.T, w *harness, _ bool) {
			w.must("deadline 1h")
			guest := w.must("run a env %s=waits %s", roleName, os.Args[0])
			w.waitUntil("the guest is blocked in the kernel", func() bool {
				stats, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", guest))
				for _, path := range stats {
					stat, _ := os.ReadFile(path)
					if bytes.Contains(stat, []byte(") D ")) {
						return true
					}
				}
				return false
			})
			w.must("kill a")
			w.waitExited(guest)
		})
	})
}

// fifo creates a named pipe that is never written to.
func (w *harness) fifo(name string) string {
	w.t.Helper()
	path := filepath.Join(w.dir, name)
	if err := unix.Mkfifo(path, 0o600); err != nil {
		w.t.Fatal(err)
	}
	return path
}

// If the supervisor is stalled when the lease expires, the daemon freezes the guests. Once the
// supervisor responds again, only the guests without a permit stay frozen.
func TestSupervisorHangs(t *testing.T) {
	forEachKillMethod(t, func(t *testing.T, w *harness, groups bool) {
		if !groups {
			t.Skip("only the parent can kill process groups")
		}
		w.must("ready")
		w.must("deadline 1h")
		guest, exempt := w.must("start a"), w.must("start b")
		w.must("permit b 1h")
		w.signal(w.cmd.Process.Pid, unix.SIGSTOP)
		w.must("expire 1s")
		w.waitFrozen(guest, true)
		w.signal(w.cmd.Process.Pid, unix.SIGCONT)
		w.waitFrozen(exempt, false)
		w.waitUntil("the supervisor has frozen the guest", func() bool { return w.command("frozen") == "a" })
		w.waitFrozen(guest, true)
	})
}

// If the supervisor is killed, the kernel kills its guests but not processes that they have forked.
// The next supervisor kills those leftover processes.
func TestNextSupervisorKillsLeftovers(t *testing.T) {
	w := newHarness(t, "")
	if !strings.HasPrefix(w.command("about"), "cgroup v") {
		t.Skip(w.command("about"))
	}
	w.must("deadline 1h")
	guest := w.must("run a setsid --fork --wait sh -c read<" + w.fifo("never"))
	forked := w.child(guest)
	w.signal(w.cmd.Process.Pid, unix.SIGKILL)
	w.waitExited(guest)
	_ = w.cmd.Wait()
	w.run("")
	w.waitExited(forked)
	if got := w.command("list"); got != "" {
		t.Errorf("still running: %q", got)
	}
}

// On an operator's restart request, the old daemon shuts down gracefully and the guests keep
// running.
func TestRestart(t *testing.T) {
	w := newHarness(t, "")
	w.must("ready")
	w.must("deadline 1h")
	daemon, guest := w.must("pid"), w.must("start a")
	w.signal(w.cmd.Process.Pid, unix.SIGHUP)
	w.waitExited(daemon)
	if got := w.command("list"); got != fmt.Sprintf("a=%d", guest) {
		t.Errorf("new daemon lists %q, want a=%d", got, guest)
	}
	if _, err := os.Stat(filepath.Join(w.dir, "stopped")); err != nil {
		t.Errorf("the daemon was not asked to stop: %v", err)
	}
}

// The lease deadline can be moved earlier. A daemon restart needs this: the old daemon extends the
// lease to cover the restart, and the new daemon then returns to a lease of normal length.
func TestDeadlineIsLowered(t *testing.T) {
	w := newHarness(t, "")
	w.must("deadline 1h")
	guest := w.must("start a")
	w.must("lower 2h")
	w.must("start b")
	w.must("lower 100ms")
	w.waitFenced(guest)
}

func TestCannotLimit(t *testing.T) {
	w := newHarness(t, "", noGroups)
	w.must("deadline 1h")
	w.must("start a")
	w.must("limit a 0") // No limit is requested.
	if got := w.command("limit a 30"); !strings.Contains(got, proc.ErrCannotLimit.Error()) {
		t.Errorf("got %q", got)
	}
}

func TestLimit(t *testing.T) {
	w := newHarness(t, "")
	if about := w.command("about"); !strings.Contains(about, "processors") {
		t.Skip(about)
	}
	w.must("deadline 1h")
	guest := w.must("start a")
	w.must("limit a 30")
	if got := w.command("limit b 30"); !strings.Contains(got, "is not running") {
		t.Errorf("limit of an unknown guest: %q", got)
	}
	self, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", guest))
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(self), "/a\n") {
		t.Errorf("guest is in the wrong cgroup:\n%s", self)
	}
}

// fakeAlarm never fires. Tests call enforce directly.
type fakeAlarm struct{}

func (fakeAlarm) set(time.Duration) error { return nil }

// The lease clock keeps running while the host is suspended, and the alarm fires immediately on
// resume. The wall clock is never consulted.
func TestHostSuspend(t *testing.T) {
	none, err := cgroup.Open(cgroup.Options{Mounts: "nothing"})
	if err != nil {
		t.Fatal(err)
	}
	th := proc.NewThread()
	defer th.Close()
	var mu sync.Mutex
	clock := time.Hour
	now := func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return clock
	}
	g := newGuests(now, fakeAlarm{}, proc.Options{Thread: th, Tree: none, OnExit: func(proc.Exit) {}, Log: slog.New(slog.DiscardHandler)})
	defer g.Close()
	if err := g.extend(time.Hour + 3*time.Second); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	start, err := g.Reserve("a")
	if err != nil {
		t.Fatal(err)
	}
	pid, err := start(proc.Process{ID: "a", Path: "sleep", Args: []string{"3600"}, Dir: dir, LogPath: filepath.Join(dir, "log")})
	if err != nil {
		t.Fatal(err)
	}
	if err := g.enforce(); err != nil {
		t.Fatal(err)
	}
	if !alive(pid) || !g.fenced() {
		t.Fatal("guest was killed before its lease expired")
	}
	mu.Lock()
	clock += 8 * time.Hour // Simulate an overnight suspend.
	mu.Unlock()
	if g.fenced() {
		t.Error("watchdog would be fed while a guest runs without a lease")
	}
	if err := g.enforce(); err != nil {
		t.Fatal(err)
	}
	(&harness{t: t}).waitExited(pid)
	if _, err := g.Reserve("b"); !errors.Is(err, ErrDeadline) {
		t.Errorf("Reserve after suspend: got %v, want ErrDeadline", err)
	}
}

// The watchdog is fed during normal operation and disarmed on a graceful shutdown.
func TestWatchdog(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "watchdog")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	w := newHarness(t, "", watchdogName+"="+path)
	w.must("ready")
	w.must("deadline 1h")
	w.must("start a")
	w.waitUntil("the watchdog is fed", func() bool {
		data, err := os.ReadFile(path)
		return err == nil && len(data) > 1
	})
	w.signal(w.cmd.Process.Pid, unix.SIGTERM)
	if err := w.cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.HasSuffix(data, []byte("V")) || bytes.Count(data, []byte("V")) != 1 {
		t.Errorf("watchdog received %q", data)
	}
}

// The watchdog stays armed if the supervisor is killed.
func TestWatchdogStaysArmedAfterKill(t *testing.T) {
	path := filepath.Join(t.TempDir(), "watchdog")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	w := newHarness(t, "", watchdogName+"="+path)
	w.must("ready")
	w.signal(w.cmd.Process.Pid, unix.SIGKILL)
	_ = w.cmd.Wait()
	if data, err := os.ReadFile(path); err != nil || bytes.Contains(data, []byte("V")) {
		t.Errorf("watchdog received %q: %v", data, err)
	}
}

func TestNoWatchdog(t *testing.T) {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), roleName+"=guard", dirName+"="+t.TempDir(), watchdogName+"=/dev/no-such-watchdog")
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "/dev/no-such-watchdog") {
		t.Errorf("supervisor with a missing watchdog device: %v\n%s", err, out)
	}
}

// A supervisor that cannot fence a guest stops feeding the watchdog.
func TestWatchdogStarves(t *testing.T) {
	path := filepath.Join(t.TempDir(), "watchdog")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	dog, err := openWatchdog(path)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	close(ended)
	dog.run(ended, func() bool { return false }, slog.New(slog.DiscardHandler))
	if data, err := os.ReadFile(path); err != nil || len(data) != 0 {
		t.Errorf("watchdog received %q: %v", data, err)
	}
}

// A daemon that abandons a start request follows it with a kill request. Whichever request the
// supervisor processes first, no process is left running.
func TestKillRacesWithStart(t *testing.T) {
	none, err := cgroup.Open(cgroup.Options{Mounts: "nothing"})
	if err != nil {
		t.Fatal(err)
	}
	th := proc.NewThread()
	defer th.Close()
	g := newGuests(boottime.Now, fakeAlarm{}, proc.Options{Thread: th, Tree: none, OnExit: func(proc.Exit) {}, Log: slog.New(slog.DiscardHandler)})
	defer g.Close()
	if err := g.extend(boottime.Now() + time.Hour); err != nil {
		t.Fatal(err)
	}
	ours, theirs, err := fdpass.Pair(unix.SOCK_STREAM)
	if err != nil {
		t.Fatal(err)
	}
	defer ours.Close()
	defer theirs.Close()
	c, dir := &conn{nc: ours, guests: g}, t.TempDir()
	start := c.begin(t.Context(), request{Seq: 1, Op: opStart, Process: &proc.Process{
		ID: "a", Path: "sleep", Args: []string{"3600"}, Dir: dir, LogPath: filepath.Join(dir, "log"),
	}})
	// Run the kill request before the start request has finished. The canceled context keeps the
	// kill request from waiting for the process to exit.
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	c.begin(gone, request{Seq: 2, Op: opKill, ID: "a"})()
	start()
	for deadline := time.Now().Add(timeout); g.Has("a") && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	if list := g.List(); len(list) != 0 {
		t.Errorf("still running: %v", list)
	}
}

// OnFence reports a guest before its process starts, so that its Xen domain always has a deadline.
func TestOnFence(t *testing.T) {
	none, err := cgroup.Open(cgroup.Options{Mounts: "nothing"})
	if err != nil {
		t.Fatal(err)
	}
	th := proc.NewThread()
	defer th.Close()
	now := func() time.Duration { return time.Second }
	g := newGuests(now, fakeAlarm{}, proc.Options{Thread: th, Tree: none, OnExit: func(proc.Exit) {}, Log: slog.New(slog.DiscardHandler)})
	defer g.Close()
	var reported map[string]time.Duration
	g.onFence = func(until map[string]time.Duration) { reported = until }
	check := func(step string, err error, want time.Duration) {
		t.Helper()
		if err != nil || reported["a"] != want {
			t.Errorf("after %s: got the deadline %v, want %v; %v", step, reported["a"], want, err)
		}
	}
	check("the first lease", g.extend(time.Minute), 0)
	start, err := g.Reserve("a")
	check("the reservation", err, time.Minute)
	check("a renewal", g.extend(time.Hour), time.Hour)
	check("a shorter lease", g.lower(time.Minute), time.Minute)
	if _, err := start(proc.Process{ID: "a", Path: "/nonexistent"}); err == nil {
		t.Fatal("a missing executable was started")
	}
	check("a failed start", nil, 0)
}
