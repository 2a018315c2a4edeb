package qemu

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/procstat"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "tpm" {
		if err := tpm.Main(os.Args[2:]); err != nil {
			panic(err)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// testTimeout detects hangs. Emulated firmware can take more than a minute on a busy host.
const testTimeout = 3 * time.Minute

// testBootSector returns the boot sector of the test guest. The guest prints "booted" and then
// reads the serial port. On "w" it writes a sector and prints W (or E on error). On "q" or a power
// button press it powers off. It echoes everything else.
func testBootSector() []byte {
	block := make([]byte, 512)
	copy(block, []byte{
		0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0, 0x8e, 0xd0, 0xbc, 0x00, 0x7c, // set up segments and a stack
		0xba, 0x02, 0x06, 0xb8, 0x00, 0x01, 0xef, // enable the PIIX4 power button event
		0xba, 0xf8, 0x03, 0xbe, 0x61, 0x7c, 0xac, 0x84, 0xc0, 0x74, 0x03, 0xee, 0xeb, 0xf8, // print the "booted" string stored at the end of this code
		0xba, 0x00, 0x06, 0xed, 0xf6, 0xc4, 0x01, 0x75, 0x30, // power off if the button was pressed
		0xba, 0xfd, 0x03, 0xec, 0xa8, 0x01, 0x74, 0xef, 0xba, 0xf8, 0x03, 0xec, // wait for a byte on COM1 and read it
		0x3c, 0x71, 0x74, 0x20, // q: power off
		0x3c, 0x77, 0x74, 0x03, // w: write
		0xee, 0xeb, 0xe0, // echo anything else
		0xb8, 0x01, 0x03, 0xb9, 0x02, 0x00, 0xba, 0x80, 0x00, 0xbb, 0x00, 0x7c, 0xcd, 0x13, // int 13h: write this sector to the next one
		0xb0, 0x57, 0x73, 0x02, 0xb0, 0x45, // W on success, E on error
		0xba, 0xf8, 0x03, 0xeb, 0xe4, // print the result
		0xba, 0x04, 0x06, 0xb8, 0x00, 0x20, 0xef, 0xf4, // power off: PIIX4, S5
		0x62, 0x6f, 0x6f, 0x74, 0x65, 0x64, 0x0a, 0x00, // "booted\n"
	})
	block[510], block[511] = 0x55, 0xaa
	return block
}

// testRunner is a proc.Runner that runs child processes directly.
type testRunner struct {
	mu    sync.Mutex
	wg    sync.WaitGroup
	byID  map[string]*process
	exits proc.Exits
	// limits holds the most recently set limits.
	limits cgroup.Limits
}

type process struct {
	cmd  *exec.Cmd
	done chan struct{}
}

func (l *testRunner) Start(_ context.Context, p proc.Process) (int, error) {
	log, err := os.OpenFile(p.LogPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	cmd := exec.Command(p.Path, p.Args...)
	cmd.Stdout, cmd.Stderr, cmd.Dir = log, log, p.Dir
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	one := &process{cmd, make(chan struct{})}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limits = p.Limits
	l.byID[p.ID] = one
	l.wg.Go(func() {
		_ = cmd.Wait()
		l.mu.Lock()
		delete(l.byID, p.ID)
		l.exits.Add(proc.Exit{ID: p.ID, Code: cmd.ProcessState.ExitCode(), Description: cmd.ProcessState.String()})
		l.mu.Unlock()
		close(one.done)
	})
	return cmd.Process.Pid, nil
}

func (l *testRunner) find(id string) *process {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byID[id]
}

func (l *testRunner) Kill(_ context.Context, id string) error {
	if p := l.find(id); p != nil {
		_ = p.cmd.Process.Kill()
		<-p.done
	}
	return nil
}

func (l *testRunner) List(context.Context) ([]proc.Running, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var list []proc.Running
	for id, p := range l.byID {
		list = append(list, proc.Running{ID: id, PID: p.cmd.Process.Pid})
	}
	return list, nil
}

// Limit records the limits for the test to inspect.
func (l *testRunner) Limit(_ context.Context, id string, limits cgroup.Limits) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limits = limits
	if l.byID[id] == nil {
		return errors.New("process is not running")
	}
	return nil
}

func (l *testRunner) Exit(id string) *proc.Exit {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.exits.Find(id)
}

func (l *testRunner) Done(id string) <-chan struct{} {
	if p := l.find(id); p != nil {
		return p.done
	}
	gone := make(chan struct{})
	close(gone)
	return gone
}

// fixture is one guest with its disk.
type fixture struct {
	t          *testing.T
	dir        string
	runner     *testRunner
	hypervisor *Hypervisor
	disk       *volumetest.MemDevice
	nbd        *nbd.Server
	spec       hypervisor.Spec
}

const x86Binary = "qemu-system-x86_64"

func newFixture(t *testing.T) *fixture {
	t.Helper()
	if _, err := exec.LookPath(x86Binary); err != nil {
		t.Skip("needs QEMU: ", err)
	}
	dir, err := os.MkdirTemp("", "argon-qemu-")
	if err != nil {
		t.Fatal(err)
	}
	w := &fixture{t: t, dir: dir, runner: &testRunner{byID: map[string]*process{}}, disk: volumetest.New(1<<20, 1)}
	w.hypervisor = w.newHypervisor()
	w.spec = hypervisor.Spec{
		ID: "g", Name: "a,b", CPUs: 1, MemoryBytes: 64 << 20, Acceleration: hypervisor.TCG,
		Disks: []hypervisor.Disk{{Socket: filepath.Join(dir, "d.nbd"), Export: "e,x", Serial: "s1"}},
		Dir:   w.guestDir("g"), Generation: startGenerationID,
	}
	if err := os.Mkdir(w.spec.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	w.serveDisk()
	w.write(0, testBootSector())
	t.Cleanup(func() {
		for _, r := range must1(w.runner.List(context.Background())) {
			_ = w.runner.Kill(context.Background(), r.ID)
		}
		w.runner.wg.Wait()
		w.hypervisor.Close()
		_ = w.nbd.Close()
		_ = w.disk.Close()
		_ = os.RemoveAll(dir)
	})
	return w
}

func (w *fixture) guestDir(id string) string { return filepath.Join(w.dir, "guest-"+id) }

func (w *fixture) newHypervisor() *Hypervisor {
	return New(Options{Runner: w.runner, Dir: w.guestDir, TPM: []string{"/proc/self/exe", "tpm"}, Log: slog.New(slog.DiscardHandler)})
}

func (w *fixture) serveDisk() {
	w.t.Helper()
	s, err := nbd.Serve(context.Background(), nbd.Options{
		SocketPath: w.spec.Disks[0].Socket, Device: w.disk, Export: w.spec.Disks[0].Export, HangUp: w.spec.Disks[0].ReportErrors, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.nbd = s
}

func (w *fixture) write(off int64, data []byte) {
	w.t.Helper()
	done := make(chan error, 1)
	w.disk.Submit(&volume.Request{Op: volume.OpWrite, Off: off, Len: int64(len(data)), Data: data, Done: func(err error) { done <- err }})
	if err := <-done; err != nil {
		w.t.Fatal(err)
	}
}

func (w *fixture) start() *guest {
	w.t.Helper()
	g, err := w.hypervisor.Start(w.t.Context(), w.spec)
	if err != nil {
		w.t.Fatal(err)
	}
	return g.(*guest)
}

func must1[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// timeoutRunner starts processes but reports a timeout.
type timeoutRunner struct{ *testRunner }

func (l timeoutRunner) Start(ctx context.Context, p proc.Process) (int, error) {
	if _, err := l.testRunner.Start(ctx, p); err != nil {
		return 0, err
	}
	return 0, context.DeadlineExceeded
}

// If the runner starts a guest but times out before confirming it, the guest is killed so that its
// ID can be reused.
func TestStartTimeoutKillsGuest(t *testing.T) {
	w := newFixture(t)
	h := New(Options{Runner: timeoutRunner{w.runner}, Dir: w.guestDir, Log: slog.New(slog.DiscardHandler)})
	defer h.Close()
	if _, err := h.Start(t.Context(), w.spec); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
	if got := must1(w.hypervisor.List(t.Context())); len(got) != 0 {
		t.Errorf("guests still running: %v", got)
	}
}

// QEMU's last log line is stored in the catalog, and the guest can influence its content. The line
// must therefore be truncated and sanitized.
func TestQEMULogLineIsBounded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "qemu.log")
	if err := os.WriteFile(path, []byte("first\n\x1b[2J"+strings.Repeat("x", 1<<20)), 0o600); err != nil {
		t.Fatal(err)
	}
	err := withQEMULog(errors.New("gone"), path)
	if got := err.Error(); len(got) > maxLogLineBytes+100 || strings.ContainsRune(got, '\x1b') || !strings.HasPrefix(got, "QEMU reported: [2Jxxx") {
		t.Errorf("%d bytes: %.100q", len(got), got)
	}
}

// copyFile must not follow a symlink that a previous guest planted at the path of the UEFI variable
// store.
func TestCopyFileIgnoresSymlink(t *testing.T) {
	dir := t.TempDir()
	from, other, to := filepath.Join(dir, "from"), filepath.Join(dir, "other"), filepath.Join(dir, "to")
	for _, path := range []string{from, other} {
		if err := os.WriteFile(path, []byte(path), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink(other, to); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := copyFile(from, to); err != nil {
			t.Fatal(err)
		}
		if data := must1(os.ReadFile(to)); string(data) != from {
			t.Errorf("unexpected destination content %q", data)
		}
	}
	if data := must1(os.ReadFile(other)); string(data) != other {
		t.Errorf("symlink target was overwritten with %q", data)
	}
}

// If QEMU hangs after the monitor connection breaks, each caller waits only until its own context
// is done, regardless of other callers.
func TestHungMonitor(t *testing.T) {
	dir := t.TempDir()
	ln, err := net.Listen("unix", monitorSocket(dir))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	ours, theirs := net.Pipe()
	go func() {
		defer theirs.Close()
		fmt.Fprintln(theirs, `{"QMP":{}}`)
		if _, err := bufio.NewReader(theirs).ReadString('\n'); err == nil {
			fmt.Fprintln(theirs, `{"return":{},"id":1}`)
		}
	}()
	client, err := qmp.New(t.Context(), ours, nil)
	if err != nil {
		t.Fatal(err)
	}
	<-client.Done()
	g := New(Options{}).newGuest(&monitor{dir: dir, pid: os.Getpid(), done: make(chan struct{}), qmp: client, dialling: make(chan struct{}, 1), changed: make(chan struct{}, 1)})
	defer g.release()
	firstCtx, cancelFirst := context.WithCancel(t.Context())
	first := make(chan error, 1)
	go func() {
		_, err := g.Status(firstCtx)
		first <- err
	}()
	held, err := ln.Accept() // never respond
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := g.PressPower(short); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
	cancelFirst()
	if err := <-first; !errors.Is(err, context.Canceled) {
		t.Errorf("first caller got %v, want context.Canceled", err)
	}
}

// A guest can replace its sockets with symlinks to other sockets. dial must reject any peer other
// than the guest's QEMU.
func TestForeignSocket(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	ln, err := net.Listen("unix", filepath.Join(w.dir, "other.sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for _, path := range []string{displaySocket(w.spec.Dir), agentSocket(w.spec.Dir), serial.Socket(w.spec.Dir), monitorSocket(w.spec.Dir)} {
		if conn, err := dial(t.Context(), path, g.PID()); err != nil {
			t.Error(err)
		} else {
			_ = conn.Close()
		}
		if err := errors.Join(os.Remove(path), os.Symlink(ln.Addr().String(), path)); err != nil {
			t.Fatal(err)
		}
		if _, err := dial(t.Context(), path, g.PID()); !errors.Is(err, errForeign) {
			t.Errorf("%s: %v", path, err)
		}
	}
	if _, err := g.Display(t.Context()); !errors.Is(err, errForeign) {
		t.Errorf("Display: got %v, want errForeign", err)
	}
}

// consoleSession is an open console.
type consoleSession struct {
	t    *testing.T
	rwc  io.ReadWriteCloser
	seen chan byte
	wg   sync.WaitGroup
}

func openConsole(t *testing.T, g hypervisor.Guest) *consoleSession {
	t.Helper()
	rwc, err := g.Console(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c := &consoleSession{t: t, rwc: rwc, seen: make(chan byte, 1<<20)}
	c.wg.Go(func() {
		defer close(c.seen)
		for b := make([]byte, 100); ; {
			n, err := rwc.Read(b)
			for _, one := range b[:n] {
				c.seen <- one
			}
			if err != nil {
				return
			}
		}
	})
	t.Cleanup(func() {
		_ = rwc.Close()
		c.wg.Wait()
	})
	return c
}

func (c *consoleSession) send(s string) {
	c.t.Helper()
	if _, err := c.rwc.Write([]byte(s)); err != nil {
		c.t.Fatal(err)
	}
}

// expect waits until the guest has printed the given text on its console.
func (c *consoleSession) expect(want string) {
	c.t.Helper()
	var got []byte
	for timeout := time.After(testTimeout); !bytes.Contains(got, []byte(want)); {
		select {
		case b, ok := <-c.seen:
			if !ok {
				c.t.Fatalf("console closed after %q while waiting for %q", got, want)
			}
			got = append(got, b)
		case <-timeout:
			c.t.Fatalf("got %q, timed out waiting for %q", got, want)
		}
	}
}

func waitForStatus(t *testing.T, g hypervisor.Guest, want hypervisor.Status) {
	t.Helper()
	var got hypervisor.Status
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		var err error
		if got, err = g.Status(t.Context()); err == nil && got == want {
			return
		}
	}
	t.Fatalf("status %+v, want %+v", got, want)
}

func TestConsole(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	a := openConsole(t, g)
	a.expect("booted\n")
	b := openConsole(t, g)
	b.expect("booted\n") // replayed from the history
	a.send("x")
	a.expect("x")
	b.expect("x")
	b.send("y")
	a.expect("y")
	_ = b.rwc.Close()
	a.send("z")
	a.expect("z")
}

func TestStatusAndKill(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
	if got := must1(w.hypervisor.List(t.Context())); len(got) != 1 || got[0] != "g" || g.ID() != "g" {
		t.Errorf("unexpected running guests: %v", got)
	}
	c := openConsole(t, g)
	if err := g.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-g.Done()
	c.wg.Wait() // the console closes when the guest exits
	if _, err := g.Status(t.Context()); err == nil {
		t.Error("Status succeeded for a killed guest")
	}
	if _, err := w.hypervisor.Adopt(t.Context(), "g"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Adopt of a killed guest: got %v, want os.ErrNotExist", err)
	}
}

func TestOOMScoreIsNotInherited(t *testing.T) {
	process := exec.CommandContext(t.Context(), "sleep", "1d")
	if err := process.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = process.Wait() })
	pid := process.Process.Pid
	path := fmt.Sprintf("/proc/%d/oom_score_adj", pid)
	if err := errors.Join(os.WriteFile(path, []byte("999"), 0), prepareProcess(pid, hypervisor.Spec{})); err != nil {
		t.Fatal(err)
	}
	if got := string(must1(os.ReadFile(path))); got != "0\n" {
		t.Errorf("the adjustment is %q", got)
	}
}

// While QEMU is stopped by SIGSTOP, the guest is reported as halted. The guest runs again after
// SIGCONT.
func TestHalted(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
	signal := func(s syscall.Signal) {
		t.Helper()
		if err := syscall.Kill(g.PID(), s); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Halted})
	// A newly started daemon sees the same status.
	w.hypervisor.Close()
	w.hypervisor = w.newHypervisor()
	bounded, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	found, err := w.hypervisor.Adopt(bounded, "g")
	if err != nil {
		t.Fatal(err)
	}
	waitForStatus(t, found, hypervisor.Status{State: hypervisor.Halted})
	signal(syscall.SIGCONT)
	waitForStatus(t, found, hypervisor.Status{State: hypervisor.Running})
	if procstat.Stopped(os.Getpid()) || procstat.Stopped(1<<30) {
		t.Error("Stopped returned true for a running or nonexistent process")
	}
}

// A QEMU that is slow to respond is not halted, and its status is not lost.
func TestSlowStatus(t *testing.T) {
	g := newFixture(t).start()
	if err := g.run.runState.Acquire(t.Context(), exclusiveWeight); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(2*haltCheckDelay, func() { g.run.runState.Release(exclusiveWeight) })
	if got, err := g.Status(t.Context()); err != nil || got.State != hypervisor.Running {
		t.Errorf("got status %v and error %v", got, err)
	}
}

// A guest that has powered off reports ShutDown, even to a daemon that started later.
func TestPowerOff(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	c.send("q")
	want := hypervisor.Status{State: hypervisor.ShutDown}
	waitForStatus(t, g, want)
	w.hypervisor.Close()
	w.hypervisor = w.newHypervisor()
	g = must1(w.hypervisor.Adopt(t.Context(), "g")).(*guest)
	waitForStatus(t, g, want)
}

// After a daemon restart, the new daemon reconnects to the running guest and recovers its console
// history.
func TestAdopt(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	pid := g.PID()
	w.hypervisor.Close()
	c.wg.Wait()

	w.hypervisor = w.newHypervisor()
	g = must1(w.hypervisor.Adopt(t.Context(), "g")).(*guest)
	if g.PID() != pid {
		t.Errorf("pid %d, was %d", g.PID(), pid)
	}
	c = openConsole(t, g)
	c.expect("booted")
	for {
		// The console connects in the background.
		if _, err := c.rwc.Write([]byte("x")); err == nil {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	c.expect("x")
}

// If the volume's socket disappears during a write and then returns, the guest sees only a slow
// disk.
func TestDiskReconnect(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	_ = w.nbd.Close()
	c.send("w")
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
	w.serveDisk()
	c.expect("W")
	if got := w.disk.Bytes()[512:1024]; !bytes.Equal(got, testBootSector()) {
		t.Error("the guest's write is missing from the disk")
	}
}

// A write that fails on a full or broken volume pauses the guest. Once the volume recovers, the
// guest resumes without seeing an error.
func TestDiskFails(t *testing.T) {
	for _, failure := range []error{volume.ErrNoSpace, errors.New("broken")} {
		t.Run(failure.Error(), func(t *testing.T) {
			w := newFixture(t)
			var fails atomic.Bool
			w.disk.SetHook(func(r *volume.Request) error {
				if r.Op == volume.OpWrite && fails.Load() {
					return failure
				}
				return nil
			})
			g := w.start()
			c := openConsole(t, g)
			c.expect("booted")
			fails.Store(true)
			c.send("w")
			for range 2 { // the second iteration follows a retry
				waitForStatus(t, g, hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByDisk})
				if err := g.Resume(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			waitForStatus(t, g, hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByDisk})
			fails.Store(false)
			if err := g.Resume(t.Context()); err != nil {
				t.Fatal(err)
			}
			c.expect("W")
		})
	}
}

// A failed start reports QEMU's own error message and leaves no process behind.
func TestStartFails(t *testing.T) {
	w := newFixture(t)
	w.spec.Ports = []hypervisor.Port{{HostAddress: "192.0.2.1", HostPort: 1, GuestPort: 80}} // RFC 5737 documentation address
	_, err := w.hypervisor.Start(t.Context(), w.spec)
	if err == nil || !strings.Contains(err.Error(), "Could not set up host forwarding rule") {
		t.Errorf("got %v", err)
	}
	if got := must1(w.hypervisor.List(t.Context())); len(got) != 0 {
		t.Errorf("guests still running: %v", got)
	}
	w.spec.Ports = nil
	w.start()
}

func TestNoQEMU(t *testing.T) {
	h := New(Options{Binary: "qemu-that-is-not-there", Log: slog.New(slog.DiscardHandler)})
	defer h.Close()
	if _, err := h.Probe(t.Context()); err == nil || !strings.Contains(err.Error(), "install QEMU") {
		t.Errorf("probe: %v", err)
	}
	if _, err := h.Start(t.Context(), hypervisor.Spec{}); err == nil || !strings.Contains(err.Error(), "install QEMU") {
		t.Errorf("start: %v", err)
	}
}

// The boot sector that tests for KVM must run as the current user. It must also run as an
// unprivileged user, because real guests run as such users.
func TestBootSector(t *testing.T) {
	path, err := exec.LookPath(x86Binary)
	if err != nil {
		t.Skip("needs QEMU: ", err)
	}
	users := []*syscall.Credential{nil}
	if os.Geteuid() == 0 {
		users = append(users, &syscall.Credential{Uid: 65534, Gid: 65534})
	}
	for _, as := range users {
		if _, err := bootSector(t.Context(), path, hypervisor.TCG, tcgProbeTimeout, as); err != nil {
			t.Errorf("as %+v: %v", as, err)
		}
	}
}

// The probe reports a reason if, and only if, it falls back to TCG.
func TestProbe(t *testing.T) {
	w := newFixture(t)
	p, err := w.hypervisor.Probe(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%+v", p)
	if (p.Acceleration == hypervisor.TCG) != (p.Reason != "") || p.Version == "" {
		t.Errorf("%+v", p)
	}
	if strings.Contains(p.Reason, "\n") {
		t.Errorf("the reason has several lines: %q", p.Reason)
	}
}
