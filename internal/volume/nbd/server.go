package nbd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume"
)

const (
	// maxConns is the maximum number of concurrent clients of one server. Together with maxBytes,
	// it bounds the server's memory.
	maxConns = 64
	// handshakeTimeout is how long a client may take to select the export.
	handshakeTimeout = 30 * time.Second
	// replyDrainTimeout is how long a closing server waits for a client to read its outstanding
	// replies.
	replyDrainTimeout = time.Second
	// acceptRetryDelay is the delay after a failed accept, such as one caused by too many open
	// files.
	acceptRetryDelay = 100 * time.Millisecond
)

// Options configures a Server.
type Options struct {
	// SocketPath is the path of the Unix socket, which only its owner can access. An existing
	// socket is assumed to belong to a dead server and is replaced. The kernel limits the path to
	// 107 bytes.
	SocketPath string
	// Listener, if set, is used instead of SocketPath. The server closes it.
	Listener net.Listener
	// Device is the device to export. It may implement Extents, and must outlive the server.
	Device volume.Device
	// Export is the export name, of at most 4096 bytes. A client that asks for the empty name also
	// gets this export.
	Export string
	// HangUp closes the connection instead of returning an error when a request fails with
	// volume.ErrClosed, so that the client can retry on its next connection.
	HangUp bool
	// ObserveLatency is called with the device latency of each request. It may be called from any
	// goroutine and must not block. May be nil.
	ObserveLatency func(op volume.Op, d time.Duration)
	// ObserveRead and ObserveWrite are called with the size in bytes of each read and write. They may
	// be called from any goroutine and must not block. May be nil.
	ObserveRead, ObserveWrite func(bytes uint64)
	Log                       *slog.Logger
}

// Server serves one export on one socket.
type Server struct {
	opts     Options
	listener net.Listener
	log      *slog.Logger

	cancelStop func() bool
	stopOnce   sync.Once
	stopping   chan struct{} // stopping is closed when the server stops accepting connections and requests.
	wg         sync.WaitGroup
	buffers    buffers
	// interceptor receives the requests instead of opts.Device, unless it is nil.
	interceptor atomic.Pointer[volume.Device]

	mu    sync.Mutex
	conns map[uint64]*conn
}

// Serve starts a server in the background. The server stops when ctx is done or Close is called.
// Close must be called in either case.
func Serve(ctx context.Context, opts Options) (*Server, error) {
	l := opts.Listener
	if l == nil {
		var err error
		if l, err = Listen(ctx, opts.SocketPath); err != nil {
			return nil, err
		}
	}
	s := &Server{
		opts: opts, listener: l, log: opts.Log,
		stopping: make(chan struct{}), conns: make(map[uint64]*conn),
	}
	s.wg.Go(s.accept)
	s.cancelStop = context.AfterFunc(ctx, s.stop)
	return s, nil
}

// Intercept submits all further requests to d, which wraps the exported device. If d is nil, they go to that device again.
func (s *Server) Intercept(d volume.Device) {
	if d == nil {
		s.interceptor.Store(nil)
	} else {
		s.interceptor.Store(&d)
	}
}

// target returns the device that receives the connection's next request.
func (c *conn) target() volume.Device {
	if d := c.server.interceptor.Load(); d != nil {
		return *d
	}
	return c.device
}

// Listen creates a Unix socket that only its owner can connect to. Linux applies the descriptor's
// mode at bind time, so the socket is never accessible to others.
func Listen(ctx context.Context, path string) (*net.UnixListener, error) {
	if fi, err := os.Lstat(path); err == nil && fi.Mode().Type() == fs.ModeSocket {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("replace old socket: %w", err)
		}
	}
	private := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var chmodErr error
		err := c.Control(func(fd uintptr) { chmodErr = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(err, chmodErr)
	}}
	l, err := private.Listen(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen for NBD clients: %w", err)
	}
	return l.(*net.UnixListener), nil
}

// Close stops accepting requests. It completes the in-flight requests, sends their replies, and
// waits for all of the server's goroutines. Close blocks until the device has completed those
// requests. If the device may be stalled, the caller should abort the device's requests first. A
// request that was not accepted gets no reply, and the client may retry it on its next connection.
func (s *Server) Close() error {
	s.cancelStop()
	s.stop()
	s.wg.Wait()
	return nil
}

func (s *Server) stop() {
	s.stopOnce.Do(func() {
		close(s.stopping)
		if err := s.listener.Close(); err != nil {
			s.log.Warn("failed to close NBD socket", "err", err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, c := range s.conns {
			c.stop()
		}
	})
}

func (s *Server) isStopping() bool { return chans.IsClosed(s.stopping) }

func (s *Server) accept() {
	for id := uint64(1); ; id++ {
		nc, err := s.listener.Accept()
		if err != nil {
			if s.isStopping() {
				return
			}
			s.log.Warn("failed to accept NBD connection", "err", err)
			if errors.Is(err, net.ErrClosed) {
				return
			}
			select {
			case <-time.After(acceptRetryDelay):
			case <-s.stopping:
				return
			}
			continue
		}
		c := newConn(s, id, nc)
		if !s.add(c) {
			_ = nc.Close()
			continue
		}
		s.wg.Go(func() {
			c.serve()
			s.remove(c)
		})
	}
}

func (s *Server) add(c *conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isStopping() {
		return false
	}
	if len(s.conns) == maxConns {
		s.log.Warn("NBD client refused: too many connections", "limit", maxConns)
		return false
	}
	s.conns[c.id] = c
	return true
}

func (s *Server) remove(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c.id)
}

// awaitStaleConns waits until the stale connections have no requests left. A connection is stale if
// it is older than c and its client has disconnected. The wait is needed because the client of c
// may have reconnected, or may replace a client that was killed. Writes left on the old connection
// must not overwrite the writes made through c. awaitStaleConns reports whether the server is still
// running.
func (s *Server) awaitStaleConns(c *conn) bool {
	for _, gone := range s.disconnectedBefore(c.id) {
		select {
		case <-gone.done:
		case <-s.stopping:
			return false
		}
	}
	return true
}

// disconnectedBefore returns the connections that were accepted before the one with the given ID
// and whose clients have disconnected. It excludes later connections, so that no two connections
// wait for each other in awaitStaleConns.
func (s *Server) disconnectedBefore(id uint64) []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	var gone []*conn
	for _, c := range s.conns {
		if c.id < id && hungUp(c.nc) {
			gone = append(gone, c)
		}
	}
	return gone
}

// hungUp reports whether the client has closed its end or died. Data that it sent earlier may still
// be unread.
func hungUp(nc net.Conn) bool {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return true
	}
	hup := false
	err = raw.Control(func(fd uintptr) {
		fds := []unix.PollFd{{Fd: int32(fd)}}
		n, err := unix.Poll(fds, 0)
		hup = err == nil && n == 1 && fds[0].Revents&(unix.POLLHUP|unix.POLLERR) != 0
	})
	return hup || err != nil // An error means that the server has closed the connection but is still finishing its requests.
}
