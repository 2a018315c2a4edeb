package etcd

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/cluster/multipath"
)

const (
	// probeDelay is how long a connection may be silent after a write before the server is probed.
	probeDelay = time.Second
	// probeTimeout is the timeout for the TLS handshake that tests whether a silent server is
	// alive. The handshake does not touch the disk, so this timeout can be shorter than an etcd
	// request takes on a slow disk.
	probeTimeout = 700 * time.Millisecond
)

// silenceWatch closes connections to hung servers. On a hung server, the kernel still accepts data
// but the process does not respond. gRPC's keepalive needs 13 seconds to detect this, because it
// pings at most every 10 seconds. During that time, a cluster with three voters would send every
// third request to the hung server, and watches on that server would deliver nothing.
//
// Silence alone does not prove that a server has hung, because etcd may be slow or the data may
// need no response. silenceWatch therefore probes the server by opening a second connection. A live
// server completes the TLS handshake regardless of the state of its disk.
type silenceWatch struct {
	config *tls.Config
	scale  Scale
	// paths chooses between the addresses of a server. It may be nil.
	paths *multipath.Monitor
	// delay and timeout are probeDelay and probeTimeout, except in tests.
	delay, timeout time.Duration
	heard          lastHeard
}

// Scale is catalog.View.Timeout, for clients that exist before the view does. A nil Scale changes nothing.
type Scale func(time.Duration) time.Duration

func (s Scale) of(d time.Duration) time.Duration {
	if s == nil {
		return d
	}
	return s(d)
}

// dial is a gRPC dialer. The connection that it returns is closed automatically if the server
// hangs.
func (w *silenceWatch) dial(ctx context.Context, address string) (net.Conn, error) {
	ctx, endDial := context.WithTimeout(ctx, pingTimeout)
	defer endDial()
	conn, err := w.paths.Dial(ctx, address, "")
	if err != nil {
		return nil, err
	}
	asking, cancel := context.WithCancel(context.Background())
	c := &watchedConn{Conn: conn, watch: w, endpoint: &address, address: conn.RemoteAddr().String(), probeCtx: asking, cancel: cancel}
	c.timer = time.AfterFunc(w.delay, c.probe)
	c.timer.Stop()
	return c, nil
}

// alive reports whether the server at address completes a TLS handshake.
func (w *silenceWatch) alive(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, w.scale.of(w.timeout))
	defer cancel()
	conn, err := (&tls.Dialer{Config: w.config}).DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	_ = conn.Close() // No data was sent.
	return true
}

// watchedConn is a connection that closes itself if the server hangs. When a write gets no
// response, watchedConn probes the server with a second connection, and closes if that probe fails.
// Like any net.Conn, it is safe for concurrent use.
type watchedConn struct {
	net.Conn
	watch *silenceWatch
	// endpoint is the address that gRPC has dialed, and address is the one of the voter's addresses that was reached.
	endpoint *string
	address  string
	// probeCtx is canceled when the connection is closed.
	probeCtx context.Context
	cancel   context.CancelFunc
	reads    atomic.Int64

	mu    sync.Mutex
	timer *time.Timer
	// unanswered is set if there was a write after the last read.
	unanswered bool
	// sent is set if data was written to the connection after the last liveness probe started.
	sent   bool
	closed bool
	// probes is used to wait for a liveness probe that is in progress.
	probes sync.WaitGroup
}

// Write implements net.Conn.
func (c *watchedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	c.sent = true
	if !c.unanswered && !c.closed {
		c.unanswered = true
		c.timer.Reset(c.watch.scale.of(c.watch.delay))
	}
	c.mu.Unlock()
	return c.Conn.Write(p)
}

// Read implements net.Conn.
func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.reads.Add(1)
		c.watch.heard.Store(c.endpoint)
		c.answered()
	}
	return n, err
}

func (c *watchedConn) answered() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unanswered {
		c.unanswered = false
		c.timer.Stop()
	}
}

// probe checks that the server is alive, and closes the connection if it is not.
func (c *watchedConn) probe() {
	reads := c.reads.Load()
	c.mu.Lock()
	doubtful := c.unanswered && !c.closed
	if doubtful {
		c.sent = false
		c.probes.Add(1)
	}
	c.mu.Unlock()
	if !doubtful {
		return
	}
	defer c.probes.Done()
	switch alive := c.watch.alive(c.probeCtx, c.address); {
	case c.probeCtx.Err() != nil:
	case alive || c.reads.Load() != reads:
		// Any data that arrived during the probe also proves that the server is alive; a busy server may be
		// slower to complete a handshake.
		c.rearm()
	default:
		_ = c.Conn.Close() // Pending reads and writes return the error.
	}
}

// rearm restarts the timer for the next liveness probe, if data was written during the last probe.
// Otherwise it leaves the timer stopped until the next write, so that an idle connection is not
// probed repeatedly.
func (c *watchedConn) rearm() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unanswered && c.sent && !c.closed {
		c.timer.Reset(c.watch.scale.of(c.watch.delay))
		return
	}
	c.unanswered = false
}

// Close implements net.Conn.
func (c *watchedConn) Close() error {
	c.mu.Lock()
	c.closed = true
	c.timer.Stop()
	c.mu.Unlock()
	c.cancel()
	err := c.Conn.Close()
	c.probes.Wait()
	return err
}
