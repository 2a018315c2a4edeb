package qemu

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/host/splice"
)

// errForeign indicates that the peer on a guest's socket is not the guest's QEMU.
var errForeign = errors.New("socket belongs to a process other than the guest's QEMU")

// dial connects to a socket in a guest's directory and verifies that the peer has the given PID.
// The check is needed because the guest's Unix user owns the directory. That user could replace the
// socket with a symlink to another guest's QEMU monitor, or to this server's own socket.
func dial(ctx context.Context, path string, pid int) (net.Conn, error) {
	conn, err := nofollow.Dial(ctx, path)
	if errors.Is(err, nofollow.ErrUnsafe) {
		return nil, fmt.Errorf("%w: %w", errForeign, err)
	}
	if err != nil {
		return nil, err
	}
	if err := checkPeerPID(conn, pid); err != nil {
		return nil, errors.Join(fmt.Errorf("connect to %s: %w", path, err), conn.Close())
	}
	return conn, nil
}

// checkPeerPID returns errForeign unless the peer of conn is process pid.
func checkPeerPID(conn net.Conn, pid int) error {
	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil {
		return err
	}
	var peer *unix.Ucred
	var perr error
	if err := raw.Control(func(fd uintptr) {
		peer, perr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	}); err != nil {
		return err
	}
	switch {
	case perr != nil:
		return perr
	case int(peer.Pid) != pid:
		return errForeign
	}
	return nil
}

func outgoingSocket(dir string) string { return filepath.Join(dir, "outgoing.sock") }

// relay joins each connection that QEMU makes to outgoingSocket with one of remotes, which it takes over. Multifd
// needs such a socket, because it cannot use descriptors that are passed to it. The returned function closes the
// socket and the unused remotes.
func (mg *migrator) relay(remotes []net.Conn) (stopAccepting func(), err error) {
	closeUnused := func() {
		for _, remote := range remotes {
			_ = remote.Close()
		}
	}
	socket, err := nofollow.Listen(outgoingSocket(mg.monitor.dir))
	if err != nil {
		closeUnused()
		return nil, fmt.Errorf("guest %s: listen for the migration: %w", mg.monitor.id, err)
	}
	var accepting sync.WaitGroup
	accepting.Go(func() {
		defer closeUnused()
		for len(remotes) > 0 {
			local, err := socket.Accept()
			if err != nil {
				return
			}
			if checkPeerPID(local, mg.monitor.pid) != nil {
				_ = local.Close()
				continue
			}
			remote := remotes[0]
			remotes = remotes[1:]
			mg.spawn(func(ctx context.Context) { splice.Join(ctx, &replyLimiter{UnixConn: local.(*net.UnixConn)}, remote) })
		}
	})
	return func() {
		_ = socket.Close()
		accepting.Wait()
	}, nil
}

// maxReplyBytes is far more than the few acknowledgements that the target of a migration sends.
const maxReplyBytes = 64 << 10

// replyLimiter is a connection to the source of a migration that accepts maxReplyBytes. QEMU queues any number of page
// requests from a hostile target, and would be killed at its memory limit.
type replyLimiter struct {
	*net.UnixConn
	written int
}

func (c *replyLimiter) Write(p []byte) (int, error) {
	if c.written += len(p); c.written > maxReplyBytes {
		return 0, errors.New("the migration's target has sent too much data")
	}
	return c.UnixConn.Write(p)
}
