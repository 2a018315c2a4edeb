package supervisor

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/procstat"
)

// The tests use real processes: the test binary re-executes itself as the supervisor or the daemon.
const (
	roleName = "ARGON_GUARD_TEST_ROLE"
	dirName  = "ARGON_GUARD_TEST_DIR"
	// mountsName overrides the contents of mountinfo, and watchdogName sets the watchdog device.
	mountsName   = "ARGON_GUARD_TEST_MOUNTS"
	watchdogName = "ARGON_GUARD_TEST_WATCHDOG"
	timeout      = 30 * time.Second // Detects hangs; not a performance bound.
	finalCode    = 3
)

func TestMain(m *testing.M) {
	switch role := os.Getenv(roleName); role {
	case "":
		goleak.VerifyTestMain(m)
	case "guard":
		os.Exit(supervisorMain())
	case "daemon":
		os.Exit(daemonMain())
	case "waits":
		blockInKernel()
	}
}

func supervisorMain() int {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer stop()
	_ = os.Setenv(roleName, "daemon")
	restart := make(chan os.Signal, 1)
	signal.Notify(restart, unix.SIGHUP)
	err := Run(ctx, Options{
		Daemon: []string{os.Args[0]}, FatalExitCode: finalCode, Watchdog: os.Getenv(watchdogName), Restart: restart,
		Groups: groupsOf(os.Getenv(dirName)),
		Log:    slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
	if exit := (*ExitError)(nil); errors.As(err, &exit) {
		return exit.Code
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// groupsOf returns the cgroup options for a test supervisor.
func groupsOf(dir string) cgroup.Options {
	return cgroup.Options{Name: "argon-test-" + filepath.Base(filepath.Dir(dir)), Mounts: os.Getenv(mountsName)}
}

// daemonMain is a fake daemon that executes the commands that the test writes to its socket, one
// per line.
func daemonMain() int {
	dir := os.Getenv(dirName)
	if code, err := os.ReadFile(filepath.Join(dir, "exit")); err == nil {
		n, _ := strconv.Atoi(string(code))
		return n
	}
	c, err := Connect(context.Background())
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGTERM, unix.SIGHUP)
	go func() {
		<-stop
		_ = os.WriteFile(filepath.Join(dir, "stopped"), nil, 0o600)
		os.Exit(0)
	}()
	socket := filepath.Join(dir, "control")
	_ = os.Remove(socket)
	ln, err := net.Listen("unix", socket)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	for {
		nc, err := ln.Accept()
		if err != nil {
			return 1
		}
		go func() {
			defer nc.Close()
			line, _ := bufio.NewReader(nc).ReadString('\n')
			fmt.Fprintln(nc, executeCommand(c, dir, strings.Fields(line)))
		}()
	}
}

func executeCommand(c *Client, dir string, words []string) string {
	ctx := context.Background()
	arg := func(i int) string { return append(words, "", "")[i] }
	var err error
	switch words[0] {
	case "pid":
		return strconv.Itoa(os.Getpid())
	case "ready":
		err = c.Ready(ctx)
	case "deadline":
		d, _ := time.ParseDuration(arg(1))
		err = c.SetDeadline(ctx, boottime.Now()+d)
	case "lower":
		d, _ := time.ParseDuration(arg(1))
		err = c.LimitDeadline(ctx, boottime.Now()+d)
	case "expire": // Lower the deadline without waiting for the supervisor.
		d, _ := time.ParseDuration(arg(1))
		go func() { _ = c.LimitDeadline(ctx, boottime.Now()+d) }()
	case "permit":
		d, _ := time.ParseDuration(arg(2))
		err = c.Permit(ctx, map[string]time.Duration{arg(1): boottime.Now() + d})
	case "resume": // The second argument is how long ago the assignment was checked.
		ago, _ := time.ParseDuration(arg(2))
		err = c.Resume(ctx, arg(1), boottime.Now()-ago)
	case "frozen":
		var guests []Guest
		if guests, err = c.Guests(ctx); err == nil {
			var ids []string
			for _, g := range guests {
				if g.Frozen {
					ids = append(ids, g.ID)
				}
			}
			slices.Sort(ids)
			return strings.Join(ids, " ")
		}
	case "exit":
		code, _ := strconv.Atoi(arg(1))
		os.Exit(code)
	case "start":
		var pid int
		if pid, err = c.Start(ctx, proc.Process{ID: arg(1), Path: "sleep", Args: []string{"3600"}, Dir: dir, LogPath: filepath.Join(dir, arg(1)+".log")}); err == nil {
			return strconv.Itoa(pid)
		}
	case "service": // Run a service that writes its PID to a file.
		script := `echo $$ >"$0.new" && mv "$0.new" "$0" && exec sleep 3600`
		_, err = c.SetServices(ctx, arg(2), []proc.Service{{ID: arg(1), Command: []string{"sh", "-c", script, filepath.Join(dir, arg(1))}, LogDir: dir}})
	case "begin": // Start a guest without waiting for the supervisor.
		go executeCommand(c, dir, []string{"start", arg(1)})
	case "groups":
		var about About
		if about, err = c.About(ctx); err == nil {
			dirs, _ := json.Marshal(about.Groups)
			return string(dirs)
		}
	case "run": // Run a program with arguments.
		var pid int
		if pid, err = c.Start(ctx, proc.Process{ID: arg(1), Path: words[2], Args: words[3:], Dir: dir, LogPath: filepath.Join(dir, arg(1)+".log")}); err == nil {
			return strconv.Itoa(pid)
		}
	case "serves": // Run a process that inherits a stored file.
		_, err = c.Start(ctx, proc.Process{
			ID: arg(1), Path: "sh", Args: []string{"-c", "readlink /proc/self/fd/3 /proc/self/ns/uts; exit 7"}, Dir: dir, LogPath: filepath.Join(dir, arg(1)+".log"),
			Files: []string{words[2]}, Namespaces: []proc.Namespace{"uts"},
		})
	case "how": // Report how a process exited.
		if exit := c.Exit(arg(1)); exit != nil {
			return fmt.Sprintf("%d, %s", exit.Code, exit.Description)
		}
		return "unknown"
	case "keep": // Store a listening socket.
		var ln net.Listener
		if ln, err = net.Listen("unix", filepath.Join(dir, arg(1))); err == nil {
			var f *os.File
			if f, err = ln.(*net.UnixListener).File(); err == nil {
				err = c.Keep(ctx, arg(1), f)
				_ = f.Close()
			}
			ln.(*net.UnixListener).SetUnlinkOnClose(false)
			_ = ln.Close()
		}
	case "drop":
		err = c.Drop(ctx, arg(1))
	case "serve": // Accept one connection on a stored socket.
		f := c.Kept(arg(1))
		if f == nil {
			return "error: nothing is kept"
		}
		var ln net.Listener
		if ln, err = net.FileListener(f); err == nil {
			_ = f.Close()
			var nc net.Conn
			if nc, err = ln.Accept(); err == nil {
				fmt.Fprintln(nc, "served by", os.Getpid())
				_ = nc.Close()
			}
			_ = ln.Close()
		}
	case "limit":
		percent, _ := strconv.Atoi(arg(2))
		err = c.Limit(ctx, arg(1), cgroup.Limits{CPUPercent: uint32(percent)})
	case "about":
		var about About
		if about, err = c.About(ctx); err == nil {
			return about.Text
		}
	case "kill":
		err = c.Kill(ctx, arg(1))
	case "done":
		<-c.Done(arg(1))
	case "list":
		guests, lerr := c.List(ctx)
		var s []string
		for _, g := range guests {
			s = append(s, fmt.Sprintf("%s=%d", g.ID, g.PID))
		}
		slices.Sort(s)
		if lerr == nil {
			return strings.Join(s, " ")
		}
		err = lerr
	case "garbage":
		_, err = c.nc.Write([]byte("{\"seq\":\n"))
	case "flood":
		_, err = c.nc.Write([]byte(strings.Repeat("x", 2*maxLine)))
	}
	if err != nil {
		return "error: " + err.Error()
	}
	return "ok"
}

// harness runs a supervisor and its processes.
type harness struct {
	t   *testing.T
	dir string
	cmd *exec.Cmd
}

func newHarness(t *testing.T, exit string, env ...string) *harness {
	t.Helper()
	w := &harness{t: t, dir: t.TempDir()}
	w.run(exit, env...)
	return w
}

// run starts the supervisor.
func (w *harness) run(exit string, env ...string) {
	t := w.t
	t.Helper()
	if exit != "" {
		if err := os.WriteFile(filepath.Join(w.dir, "exit"), []byte(exit), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	w.cmd = exec.Command(os.Args[0])
	w.cmd.Env = append(append(os.Environ(), roleName+"=guard", dirName+"="+w.dir), env...)
	w.cmd.Stderr = os.Stderr
	if err := w.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	cmd := w.cmd
	t.Cleanup(func() {
		// Shut down gracefully so that no cgroups are left behind.
		_ = cmd.Process.Signal(unix.SIGCONT)
		_ = cmd.Process.Signal(unix.SIGTERM)
		_ = cmd.Wait()
		if tree, err := cgroup.Open(groupsOf(w.dir)); err == nil {
			tree.Close() // Remove anything left by a killed supervisor.
		}
	})
}

// command waits until a daemon is running, sends it a command, and returns the reply.
func (w *harness) command(format string, args ...any) string {
	w.t.Helper()
	var reply string
	w.waitUntil("the daemon responds", func() bool {
		nc, err := net.Dial("unix", filepath.Join(w.dir, "control"))
		if err != nil {
			return false
		}
		defer nc.Close()
		_ = nc.SetDeadline(time.Now().Add(timeout))
		fmt.Fprintf(nc, format+"\n", args...)
		reply, err = bufio.NewReader(nc).ReadString('\n')
		return err == nil
	})
	return strings.TrimSpace(reply)
}

// must runs a command that must succeed and returns the PID in the reply, if any.
func (w *harness) must(format string, args ...any) int {
	w.t.Helper()
	reply := w.command(format, args...)
	if strings.HasPrefix(reply, "error") {
		w.t.Fatalf(format+": %s", append(args, reply)...)
	}
	pid, _ := strconv.Atoi(reply)
	return pid
}

// startFor starts a guest with a short lease. It retries because on a slow host the lease may
// expire before the guest starts.
func (w *harness) startFor(lease time.Duration, id string) (pid int) {
	w.t.Helper()
	w.waitUntil("the guest is started within its lease", func() bool {
		w.must("deadline %v", lease)
		var err error
		pid, err = strconv.Atoi(w.command("start %s", id))
		return err == nil
	})
	return pid
}

func (w *harness) waitUntil(what string, f func() bool) {
	w.t.Helper()
	for deadline := time.Now().Add(timeout); !f(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			w.t.Fatalf("timed out after %v waiting until %s", timeout, what)
		}
	}
}

// waitExited waits until a process has exited.
func (w *harness) waitExited(pid int) {
	w.t.Helper()
	w.waitUntil(fmt.Sprintf("process %d has exited", pid), func() bool { return !alive(pid) })
}

// waitFrozen waits until a live process is frozen or thawed.
func (w *harness) waitFrozen(pid int, frozen bool) {
	w.t.Helper()
	w.waitUntil(fmt.Sprintf("process %d is alive with frozen = %v", pid, frozen), func() bool { return cgroup.Frozen(pid) == frozen && alive(pid) })
}

// waitFenced waits until a guest is frozen or, on a host without cgroups, has been killed.
func (w *harness) waitFenced(pid int) {
	w.t.Helper()
	w.waitUntil(fmt.Sprintf("process %d is frozen or has exited", pid), func() bool { return cgroup.Frozen(pid) || !alive(pid) })
}

func alive(pid int) bool {
	stat, err := procstat.Read(pid)
	return err == nil && !stat.State.Exited()
}

func (w *harness) signal(pid int, s unix.Signal) {
	w.t.Helper()
	if err := unix.Kill(pid, s); err != nil {
		w.t.Fatal(err)
	}
	// Once one thread has stopped, the others stop before they leave the kernel. A thread in a stuck fork cannot stop yet.
	if s == unix.SIGSTOP {
		w.waitUntil("the process stops", func() bool { return slices.ContainsFunc(procstat.Threads(pid), stoppedOrStuck) })
	}
}

func stoppedOrStuck(s procstat.State) bool { return s == 'T' || s == 'D' }

func TestGuestsSurviveDaemonRestart(t *testing.T) {
	w := newHarness(t, "")
	w.must("ready")
	w.must("deadline 1h")
	guest := w.must("start a")
	for range 3 {
		daemon := w.must("pid")
		w.signal(daemon, unix.SIGKILL)
		w.waitExited(daemon)
		if got := w.command("list"); got != fmt.Sprintf("a=%d", guest) {
			t.Fatalf("new daemon lists %q, want a=%d", got, guest)
		}
	}
	// The new daemon is notified of the exit of a guest that it did not start.
	w.signal(guest, unix.SIGKILL)
	w.must("done a")
	if got := w.command("list"); got != "" {
		t.Errorf("still running: %q", got)
	}
}

func TestDeadlineFencesGuests(t *testing.T) {
	t.Run("daemon running", func(t *testing.T) {
		w := newHarness(t, "")
		w.waitFenced(w.startFor(time.Second, "a"))
		if got := w.command("start b"); !strings.Contains(got, ErrDeadline.Error()) {
			t.Errorf("start without a lease: %q", got)
		}
		w.must("deadline 1h")
		w.must("start b")
	})
	for name, halt := range map[string]unix.Signal{"daemon hung": unix.SIGSTOP, "daemon killed": unix.SIGKILL} {
		t.Run(name, func(t *testing.T) {
			w := newHarness(t, "")
			w.must("ready")
			daemon := w.must("pid")
			guest := w.startFor(time.Second, "a")
			w.signal(daemon, halt)
			w.waitFenced(guest)
			if halt == unix.SIGSTOP {
				w.signal(daemon, unix.SIGCONT)
			}
			w.must("kill a")
			w.must("done a") // The supervisor has seen the exit too.
			if got := w.command("list"); got != "" {
				t.Errorf("still running: %q", got)
			}
		})
	}
}

// A renewal that arrives out of order must not shorten the lease.
func TestDeadlineNeverMovesBack(t *testing.T) {
	w := newHarness(t, "")
	w.must("deadline 1h")
	guest := w.must("start a")
	w.must("deadline 1ms")
	w.must("kill none") // Wait for the supervisor to process the earlier requests.
	w.must("start b")
	if !alive(guest) {
		t.Error("a guest was killed before its deadline")
	}
}

func TestStartAndKill(t *testing.T) {
	w := newHarness(t, "")
	if got := w.command("start a"); !strings.Contains(got, ErrDeadline.Error()) {
		t.Errorf("start before the first lease: %q", got)
	}
	w.must("deadline 1h")
	a, b := w.must("start a"), w.must("start b")
	if got := w.command("start a"); !strings.Contains(got, proc.ErrExists.Error()) {
		t.Errorf("duplicate start: %q", got)
	}
	w.must("kill a")
	if alive(a) || !alive(b) {
		t.Errorf("after killing a: a alive=%v, b alive=%v", alive(a), alive(b))
	}
	w.must("done a")
	w.must("start a")
}

func TestSupervisorDies(t *testing.T) {
	w := newHarness(t, "")
	w.must("deadline 1h")
	daemon, guest := w.must("pid"), w.must("start a")
	w.signal(w.cmd.Process.Pid, unix.SIGKILL)
	w.waitExited(daemon)
	w.waitExited(guest)
}

func TestSupervisorStops(t *testing.T) {
	w := newHarness(t, "")
	w.must("ready")
	w.must("deadline 1h")
	daemon, guest := w.must("pid"), w.must("start a")
	w.signal(w.cmd.Process.Pid, unix.SIGTERM)
	if err := w.cmd.Wait(); err != nil {
		t.Errorf("supervisor exited with %v", err)
	}
	if alive(daemon) || alive(guest) {
		t.Errorf("daemon alive=%v, guest alive=%v", alive(daemon), alive(guest))
	}
	if _, err := os.Stat(filepath.Join(w.dir, "stopped")); err != nil {
		t.Errorf("the daemon was not asked to stop: %v", err)
	}
}

// A daemon that cannot start reports its error once instead of being restarted forever.
func TestDaemonCannotStart(t *testing.T) {
	w := newHarness(t, "2")
	err := w.cmd.Wait()
	if exit := (*exec.ExitError)(nil); !errors.As(err, &exit) || exit.ExitCode() != 2 {
		t.Errorf("supervisor exited with %v, want code 2", err)
	}
}

// A daemon that exits with the fatal code is not restarted, and its guests are killed.
func TestDaemonFatalExit(t *testing.T) {
	w := newHarness(t, "")
	w.must("ready")
	w.must("deadline 1h")
	guest := w.must("start a")
	if nc, err := net.Dial("unix", filepath.Join(w.dir, "control")); err != nil {
		t.Fatal(err)
	} else {
		fmt.Fprintln(nc, "exit", finalCode)
		_ = nc.Close()
	}
	err := w.cmd.Wait()
	if exit := (*exec.ExitError)(nil); !errors.As(err, &exit) || exit.ExitCode() != finalCode {
		t.Errorf("supervisor exited with %v, want code %d", err, finalCode)
	}
	if alive(guest) {
		t.Error("guest is still running")
	}
}

// Malformed input kills only the daemon that sent it.
func TestGarbage(t *testing.T) {
	for _, kind := range []string{"garbage", "flood"} {
		t.Run(kind, func(t *testing.T) {
			w := newHarness(t, "")
			w.must("ready")
			w.must("deadline 1h")
			daemon, guest := w.must("pid"), w.must("start a")
			if nc, err := net.Dial("unix", filepath.Join(w.dir, "control")); err == nil {
				fmt.Fprintln(nc, kind)
				_ = nc.Close()
			}
			w.waitExited(daemon)
			if got := w.command("list"); got != fmt.Sprintf("a=%d", guest) {
				t.Errorf("list = %q, want a=%d", got, guest)
			}
		})
	}
}

// A process's exit status is available to the current daemon and to the next one, even if no daemon
// was running at the time.
func TestExitSurvivesDaemonRestart(t *testing.T) {
	w := newHarness(t, "")
	w.must("ready")
	w.must("deadline 1h")
	daemon := w.must("pid")
	b := w.must("start b")
	w.signal(daemon, unix.SIGSTOP)
	w.signal(b, unix.SIGKILL)
	w.waitExited(b)
	w.signal(daemon, unix.SIGKILL)
	w.waitExited(daemon)
	w.must("done b")
	if got := w.command("how b"); got != "-1, signal: killed" {
		t.Errorf("next daemon reports exit %q", got)
	}
}

// A process inherits stored files and gets its own namespaces.
func TestFilesAndNamespaces(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("requires root to create namespaces")
	}
	w := newHarness(t, "")
	w.must("deadline 1h")
	w.must("keep web")
	if got := w.command("serves a nothing"); !strings.Contains(got, `no stored file descriptor "nothing"`) {
		t.Errorf("start with a missing socket: %q", got)
	}
	w.must("serves a web")
	w.must("done a")
	if got := w.command("how a"); got != "7, exit status 7" {
		t.Errorf("exit = %q", got)
	}
	log, err := os.ReadFile(filepath.Join(w.dir, "a.log"))
	ours, lerr := os.Readlink("/proc/self/ns/uts")
	if err = errors.Join(err, lerr); err != nil {
		t.Fatal(err)
	}
	fields := strings.Fields(string(log))
	if len(fields) != 2 || !strings.HasPrefix(fields[0], "socket:") || !strings.HasPrefix(fields[1], "uts:") || fields[1] == ours {
		t.Errorf("process printed %q; the test's namespace is %s", fields, ours)
	}
}

func FuzzParseRequest(f *testing.F) {
	f.Add([]byte(`{"seq":1,"op":"start","process":{"id":"a","path":"/bin/true"}}`))
	f.Add([]byte(`{"seq":1,"op":"deadline","until":12}`))
	f.Add([]byte(`[]`))
	f.Fuzz(func(t *testing.T, line []byte) {
		r, err := parseRequest(line)
		if err == nil && (r.Seq == 0 || r.Op == opStart && r.Process == nil) {
			t.Errorf("invalid request %q was accepted as %+v", line, r)
		}
	})
}
