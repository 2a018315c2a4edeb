package container_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/procstat"
)

func owner(about fs.FileInfo) uint32 { return about.Sys().(*syscall.Stat_t).Uid }

// An executed command shares the container's environment and has its own streams and exit code.
func TestExec(t *testing.T) {
	h := newHost(t)
	s := shell("sleep 3600")
	s.Env, s.WorkDir = []string{"A=b"}, "/srv"
	c := h.run(t, s)
	for name, one := range map[string]struct {
		opts     container.ExecOptions
		out, err string
		code     int
	}{
		"streams": {container.ExecOptions{Args: []string{"sh", "-c", "cat; echo oops >&2; exit 5"}, Stdin: io.NopCloser(strings.NewReader("in"))}, "in", "oops\n", 5},
		"view":    {container.ExecOptions{Args: []string{"sh", "-c", "echo $A $C $(pwd) $(id -u) $(hostname); echo x > /dev/stdout"}, Env: []string{"C=d"}, User: "5:6"}, "b d /srv 5 a\nx\n", "", 0},
		"killed":  {container.ExecOptions{Args: []string{"sh", "-c", "kill -9 $$"}}, "", "", 137},
		"much":    {container.ExecOptions{Args: []string{"sh", "-c", "head -c 3000000 /dev/zero | tr '\\0' x"}}, strings.Repeat("x", 3000000), "", 0},
	} {
		t.Run(name, func(t *testing.T) {
			var out, errs bytes.Buffer
			one.opts.Stdout, one.opts.Stderr = &out, &errs
			exit, err := c.Exec(t.Context(), one.opts)
			if err != nil || exit.Code != one.code || out.String() != one.out || errs.String() != one.err {
				t.Errorf("err = %v, exit = %+v, stdout = %.200q, stderr = %q", err, exit, out.String(), errs.String())
			}
		})
	}
	if _, err := c.Exec(t.Context(), container.ExecOptions{Args: []string{"nothing"}}); err == nil || !strings.Contains(err.Error(), "not found") {
		t.Errorf("missing command: got %v, want a not found error", err)
	}
}

// A command with a terminal sees the window size and changes to it.
func TestTerminal(t *testing.T) {
	h := newHost(t)
	c := h.run(t, shell("sleep 3600"))
	in, keys := io.Pipe()
	screen, out := io.Pipe()
	sizes := make(chan container.Size, 1)
	sizes <- container.Size{Columns: 100, Rows: 30}
	ended := make(chan error, 1)
	go func() {
		exit, err := c.Exec(t.Context(), container.ExecOptions{Args: []string{"sh"}, Stdin: in, Stdout: out, Terminal: sizes})
		if err == nil && exit.Code != 4 {
			err = errors.New("unexpected exit code")
		}
		_ = out.Close()
		ended <- err
	}()
	read := make(chan byte, 1<<16)
	go func() {
		defer close(read)
		b := make([]byte, 1)
		for {
			if _, err := screen.Read(b); err != nil {
				return
			}
			read <- b[0]
		}
	}()
	until := func(text string) {
		t.Helper()
		var seen []byte
		for late := time.After(timeout); !bytes.Contains(seen, []byte(text)); {
			select {
			case b, more := <-read:
				if !more {
					t.Fatalf("output ended early after %q", seen)
				}
				seen = append(seen, b)
			case <-late:
				t.Fatalf("timed out waiting for %q in %q", text, seen)
			}
		}
	}
	typed := func(text string) {
		t.Helper()
		if _, err := io.WriteString(keys, text+"\n"); err != nil {
			t.Fatal(err)
		}
	}
	typed("while ! stty size | grep 30; do sleep 0.01; done")
	until("30 100")
	sizes <- container.Size{Columns: 50, Rows: 20}
	typed("while ! stty size | grep 20; do sleep 0.01; done")
	until("20 50")
	typed("exit 4")
	if err := <-ended; err != nil {
		t.Error(err)
	}
	for range read { // discard the remaining output
	}
}

// An executed command is killed when its caller cancels, and when its container exits.
func TestExecEnds(t *testing.T) {
	h := newHost(t)
	c := h.run(t, shell("sleep 3600"))
	// Each call passes a different duration so that its sleep process can be identified.
	run := func(ctx context.Context, seconds string) chan error {
		ended := make(chan error, 1)
		go func() {
			exit, err := c.Exec(ctx, container.ExecOptions{Args: []string{"sh", "-c", "sleep " + seconds + "; true"}})
			if err == nil {
				err = errors.New(exit.Signal)
			}
			ended <- err
		}()
		eventually(t, "the command is running", func() bool { return len(pids(t, "sleep\x00"+seconds)) > 0 })
		return ended
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := run(ctx, "36001")
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("after cancellation: got %v, want context.Canceled", err)
	}
	eventually(t, "the shell and its child have exited", func() bool { return len(pids(t, "sleep 36001"))+len(pids(t, "sleep\x0036001")) == 0 })
	ended = run(t.Context(), "36002")
	if err := c.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; !errors.Is(err, container.ErrEnded) {
		t.Errorf("after killing the container: got %v, want ErrEnded", err)
	}
}

// An attached client sees the main process's output and can send input. The process survives a
// detach, and its exit status is returned to the clients that are still attached.
func TestAttach(t *testing.T) {
	h := newHost(t)
	s := shell("stty -echo; tty; while read -r line; do echo got $line; [ $line = end ] && exit 4; done")
	s.Terminal = true
	c := h.run(t, s)
	eventually(t, "the process has a terminal", func() bool { return strings.Contains(h.log(t, "a"), "out /dev/") })
	type attached struct {
		in   *io.PipeWriter
		out  *syncBuffer
		exit chan container.Exit
	}
	attach := func(ctx context.Context) attached {
		typed, in := io.Pipe()
		a := attached{in, &syncBuffer{}, make(chan container.Exit, 1)}
		go func() {
			exit, _ := c.Exec(ctx, container.ExecOptions{Stdin: typed, Stdout: a.out, Terminal: make(chan container.Size)})
			a.exit <- exit
		}()
		return a
	}
	ctx, leave := context.WithCancel(t.Context())
	first, second := attach(ctx), attach(t.Context())
	fmt.Fprintln(first.in, "one")
	eventually(t, "the process receives input", func() bool { return strings.Contains(h.log(t, "a"), "out got one") })
	eventually(t, "the first client receives output", func() bool { return strings.Contains(first.out.String(), "got one") })
	leave()
	<-first.exit
	fmt.Fprintln(second.in, "end")
	if exit := <-second.exit; exit.Code != 4 {
		t.Errorf("got exit %+v, want code 4", exit)
	}
	if !strings.Contains(second.out.String(), "got end") {
		t.Errorf("the second client got output %q", second.out)
	}
	other := shell("sleep 60")
	if _, err := h.run(t, other).Exec(t.Context(), container.ExecOptions{}); err == nil || !strings.Contains(err.Error(), "without a terminal") {
		t.Errorf("attach without a terminal: unexpected error %v", err)
	}
}

func TestSlowClientLearnsThatItWasDetached(t *testing.T) {
	h := newHost(t)
	s := shell("read -r line; head -c 1000000 /dev/zero | tr '\\0' x; echo; echo written; sleep 60")
	s.Terminal = true
	c := h.run(t, s)
	unread, output := io.Pipe()
	defer unread.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	result := make(chan error, 1)
	go func() {
		_, err := c.Exec(ctx, container.ExecOptions{Stdin: io.NopCloser(strings.NewReader("\n")), Stdout: output})
		result <- err
	}()
	eventually(t, "the process has written its output", func() bool { return strings.Contains(h.log(t, "a"), "out written") })
	unread.Close()
	if err := <-result; err == nil || !strings.Contains(err.Error(), "fell behind") {
		t.Errorf("got %v", err)
	}
}

// A shim shares its container's CPU limit, so the container can keep it from responding.
func TestCallsToAStalledShimCanBeCanceled(t *testing.T) {
	s := shell("sleep 60")
	s.Terminal = true
	c := newHost(t).run(t, s)
	if err := unix.Kill(c.PID(), unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer unix.Kill(c.PID(), unix.SIGCONT)
	eventually(t, "the shim has stopped", func() bool { return procstat.Stopped(c.PID()) })
	for name, call := range map[string]func(context.Context) error{
		"attach":  func(ctx context.Context) error { _, err := c.Exec(ctx, container.ExecOptions{}); return err },
		"console": func(ctx context.Context) error { _, err := c.Attach(ctx); return err },
		"exec": func(ctx context.Context) error {
			_, err := c.Exec(ctx, container.ExecOptions{Args: []string{"true"}})
			return err
		},
		"sync": c.Sync,
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		if err := call(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: got %v, want the context's error", name, err)
		}
		cancel()
	}
}

// A container could keep a shared pipe locked.
func TestCallerSharesNoPipeWithACommand(t *testing.T) {
	c := newHost(t).run(t, shell("sleep 60"))
	input, typed := io.Pipe()
	var out syncBuffer
	var running sync.WaitGroup
	defer running.Wait()
	defer typed.Close()
	running.Go(func() {
		const script = "stat -L -c 'pipe:[%i]' /proc/$$/fd/0 /proc/$$/fd/1 /proc/$$/fd/2; cat"
		if _, err := c.Exec(t.Context(), container.ExecOptions{Args: []string{"sh", "-c", script}, Stdin: input, Stdout: &out}); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "the command names its pipes", func() bool { return strings.Count(out.String(), "pipe:") == 3 })
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	for _, fd := range descriptors {
		if file, err := os.Readlink(fd); err == nil && strings.Contains(out.String(), file) {
			t.Errorf("the command has the caller's %s", file)
		}
	}
}

func TestTerminalStartsWithItsSize(t *testing.T) {
	c := newHost(t).run(t, shell("sleep 60"))
	for range 10 {
		var out bytes.Buffer
		sizes := make(chan container.Size, 1)
		sizes <- container.Size{Columns: 91, Rows: 17}
		_, err := c.Exec(t.Context(), container.ExecOptions{Args: []string{"stty", "size"}, Stdout: &out, Terminal: sizes})
		if err != nil || strings.TrimSpace(out.String()) != "17 91" {
			t.Fatalf("got %q, %v", out.String(), err)
		}
	}
}

// A container could keep a shared terminal from closing.
func TestCallerHasNoTerminalOfAContainer(t *testing.T) {
	s := shell("sleep 60")
	s.Terminal = true
	c := newHost(t).run(t, s)
	console, err := c.Attach(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer console.Close()
	var out syncBuffer
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	running.Go(func() {
		_, _ = c.Exec(ctx, container.ExecOptions{Args: []string{"sh", "-c", "tty; cat"}, Stdout: &out, Terminal: make(chan container.Size)})
	})
	eventually(t, "the command names its terminal", func() bool { return strings.Contains(out.String(), "/dev/pts") })
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	for _, fd := range descriptors {
		if file, _ := os.Readlink(fd); strings.HasSuffix(file, "/ptmx") {
			t.Errorf("the caller has %s open", file)
		}
	}
}

// syncBuffer collects output that a test reads while it is being written.
type syncBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
