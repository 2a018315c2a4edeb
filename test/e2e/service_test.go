package e2e_test

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/test/harness"
)

// service runs a server as a service manager would, with a socket for its state notifications.
type service struct {
	t   *testing.T
	dir string
	// address is the server's address, which is unique to each test.
	address  string
	socket   *net.UnixConn
	received []string
}

// newService returns a service whose data directory is a small tmpfs.
func newService(t *testing.T, address string) *service {
	t.Helper()
	harness.NeedRoot(t)
	top, err := os.MkdirTemp("", "argon-service-")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(top) })
	s := &service{t: t, dir: filepath.Join(top, "d"), address: address}
	must(t, os.Mkdir(s.dir, 0o700))
	must(t, unix.Mount("tmpfs", s.dir, "tmpfs", 0, "size=400m"))
	t.Cleanup(func() { harness.Unmount(t, s.dir) })
	s.socket, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Net: "unixgram", Name: filepath.Join(top, "notify")})
	must(t, err)
	t.Cleanup(func() { _ = s.socket.Close() })
	return s
}

// start starts the server process, which is stopped when the test ends.
func (s *service) start() *exec.Cmd {
	s.t.Helper()
	cmd := exec.Command(harness.Binary(s.t), "server", "--dir", s.dir, "--address", s.address)
	cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+s.socket.LocalAddr().String())
	cmd.Stderr = s.t.Output()
	must(s.t, cmd.Start())
	s.t.Cleanup(func() { s.stop(cmd) })
	return cmd
}

func (s *service) stop(cmd *exec.Cmd) {
	s.t.Helper()
	if cmd.ProcessState != nil {
		return
	}
	must(s.t, cmd.Process.Signal(unix.SIGTERM))
	must(s.t, cmd.Wait())
}

// expectNotification waits for a state notification from the server that contains all of the
// strings in parts. If the "not" argument is not empty, no notification up to that point may
// contain its text.
func (s *service) expectNotification(not string, parts ...string) {
	s.t.Helper()
	must(s.t, s.socket.SetReadDeadline(time.Now().Add(harness.Timeout)))
	buf := make([]byte, 4096)
	for {
		n, err := s.socket.Read(buf)
		if err != nil {
			s.t.Fatalf("waiting for %q: %v; received %q", parts, err, s.received)
		}
		message := string(buf[:n])
		s.received = append(s.received, message)
		if not != "" && strings.Contains(message, not) {
			s.t.Fatalf("waiting for %q: unexpected notification in %q", parts, s.received)
		}
		has := true
		for _, p := range parts {
			has = has && strings.Contains(message, p)
		}
		if has {
			return
		}
	}
}

const isReady = "READY=1"

// At startup, a server reports to the service manager why it cannot start yet, and continues
// automatically when the problem is resolved. The problems tested are a daemon that is already
// running, a read-only disk, a full disk and a wrong clock.
func TestServiceWaits(t *testing.T) {
	t.Parallel()
	s := newService(t, "127.22.9.1")
	lock, err := os.Create(filepath.Join(s.dir, "lock"))
	must(t, err)
	must(t, unix.Flock(int(lock.Fd()), unix.LOCK_EX))
	cmd := s.start()
	s.expectNotification(isReady, "STATUS=waiting: another server is using the directory")
	must(t, lock.Close())
	s.expectNotification("", isReady, "argon init")

	init := exec.CommandContext(t.Context(), harness.Binary(t), "--dir", s.dir, "init")
	out, err := init.CombinedOutput()
	if err != nil {
		t.Fatalf("init: %v: %s", err, out)
	}
	s.expectNotification("", isReady, "STATUS=serving as a cluster member")
	must(t, cmd.Process.Signal(unix.SIGHUP))
	s.expectNotification(isReady, "RELOADING=1", "MONOTONIC_USEC=")
	s.expectNotification("", isReady)
	must(t, cmd.Process.Signal(unix.SIGTERM))
	s.expectNotification("", "STOPPING=1")
	must(t, cmd.Wait())

	must(t, unix.Mount("", s.dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	cmd = s.start()
	s.expectNotification(isReady, "STATUS=waiting:", "read-only file system")
	must(t, unix.Mount("", s.dir, "", unix.MS_REMOUNT, ""))
	s.expectNotification("", isReady)
	s.stop(cmd)

	must(t, os.Remove(filepath.Join(s.dir, "ballast")))
	filler := filepath.Join(s.dir, "filler")
	fillCompletely(t, filler)
	cmd = s.start()
	s.expectNotification(isReady, "STATUS=waiting:", "MiB free")
	must(t, os.Remove(filler))
	s.expectNotification("", isReady)
	s.stop(cmd)

	// Issue the server's certificate with a clock that is two days ahead.
	r, err := recovery.PrepareRecovery(t.Context(), recovery.RecoverOptions{Dir: s.dir, Now: func() time.Time { return time.Now().Add(48 * time.Hour) }})
	must(t, err)
	_, err = r.Execute(t.Context())
	must(t, errors.Join(err, r.Close()))
	s.start()
	s.expectNotification(isReady, "STATUS=waiting:", "set the clock")
}
