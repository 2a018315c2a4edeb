package supervisor

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/fdpass"
)

// While the daemon is down, connections to a socket in the supervisor's fd store wait for the next
// daemon instead of being refused.
func TestStoredSocket(t *testing.T) {
	w := newHarness(t, "")
	w.must("ready")
	if got := w.command("serve s"); !strings.Contains(got, "nothing is kept") {
		t.Fatalf("serve before keep: %q", got)
	}
	w.must("keep s")
	for range 2 {
		daemon := w.must("pid")
		w.signal(w.cmd.Process.Pid, unix.SIGSTOP) // Delay the daemon's restart.
		w.signal(daemon, unix.SIGKILL)
		w.waitExited(daemon)
		nc, err := net.Dial("unix", filepath.Join(w.dir, "s"))
		if err != nil {
			t.Fatalf("dial while no daemon is running: %v", err)
		}
		w.signal(w.cmd.Process.Pid, unix.SIGCONT)
		w.must("serve s")
		line, err := bufio.NewReader(nc).ReadString('\n')
		if want := fmt.Sprintln("served by", w.must("pid")); err != nil || line != want {
			t.Errorf("got %q, %v, want %q", line, err, want)
		}
		_ = nc.Close()
	}
	w.must("drop s")
	if _, err := net.Dial("unix", filepath.Join(w.dir, "s")); err == nil {
		t.Error("dropped socket still accepts connections")
	}
	daemon := w.must("pid")
	w.signal(daemon, unix.SIGKILL)
	w.waitExited(daemon)
	if got := w.command("serve s"); !strings.Contains(got, "nothing is kept") {
		t.Errorf("serve after drop: %q", got)
	}
}

// If the daemon crashes before it has read a response, its connection to the supervisor is reset.
// The supervisor must report that as a connection reset, not as an internal read error.
func TestConnectionReset(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	nc, err := fdpass.Conn(os.NewFile(uintptr(fds[0]), "daemon"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := nc.Write([]byte("an answer\n")); err != nil {
		t.Fatal(err)
	}
	if err := unix.Close(fds[1]); err != nil {
		t.Fatal(err)
	}
	c := &conn{nc: nc}
	if err := c.serve(t.Context()); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("got %v", err)
	}
	_ = nc.Close()
}
