package network

import (
	"context"
	"net"
	"sync"

	"golang.org/x/time/rate"
)

// rates limits the bandwidth of machines' published ports. A limit applies to the sum of all of a
// machine's connections, separately for each direction. The machine's server enforces the limit,
// because every connection passes through that server. rates is safe for concurrent use.
type rates struct {
	// limit returns a machine's current limit in bytes per second, or 0 for no limit.
	limit func(machineID string) uint64

	mu  sync.Mutex
	all map[string]*machineLimiter
}

// machineLimiter holds one machine's rate limiters.
type machineLimiter struct {
	to, from *rate.Limiter
	users    int
}

// chunkSize is the number of bytes transferred at once under a limit. It is small so that
// connections share the bandwidth fairly.
const chunkSize = 16 << 10

// wrap applies a machine's limit to conn. Closing the result closes conn.
func (r *rates) wrap(ctx context.Context, machineID string, conn net.Conn) net.Conn {
	if r.limit == nil {
		return conn
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.all[machineID]
	if p == nil {
		p = &machineLimiter{to: rate.NewLimiter(rate.Inf, chunkSize), from: rate.NewLimiter(rate.Inf, chunkSize)}
		if r.all == nil {
			r.all = map[string]*machineLimiter{}
		}
		r.all[machineID] = p
	}
	p.users++
	ctx, cancel := context.WithCancel(ctx)
	return &limitedConn{Conn: conn, rates: r, machineID: machineID, limiter: p, ctx: ctx, cancel: cancel}
}

// limitedConn is a connection to a machine whose rate limit may change at any time.
type limitedConn struct {
	net.Conn
	rates     *rates
	machineID string
	limiter   *machineLimiter
	ctx       context.Context
	cancel    context.CancelFunc
	closing   sync.Once
}

// wait blocks until the rate limiter allows n more bytes.
func (c *limitedConn) wait(l *rate.Limiter, n int) error {
	limit := rate.Inf
	if bytes := c.rates.limit(c.machineID); bytes > 0 {
		limit = rate.Limit(bytes)
	}
	if l.Limit() != limit {
		l.SetLimit(limit)
	}
	for n > 0 {
		now := min(n, chunkSize)
		if err := l.WaitN(c.ctx, now); err != nil {
			return net.ErrClosed // the wait was canceled because the connection closed
		}
		n -= now
	}
	return nil
}

// Read implements net.Conn. Before it returns, it counts the bytes read against the rate limit.
func (c *limitedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		if werr := c.wait(c.limiter.from, n); werr != nil && err == nil {
			err = werr
		}
	}
	return n, err
}

// Write implements net.Conn.
func (c *limitedConn) Write(b []byte) (int, error) {
	if _, whole := c.Conn.(*net.UDPConn); whole { // A datagram cannot be split, and may be empty.
		if err := c.wait(c.limiter.to, len(b)); err != nil {
			return 0, err
		}
		return c.Conn.Write(b)
	}
	done := 0
	for len(b) > 0 {
		part := b[:min(len(b), chunkSize)]
		if err := c.wait(c.limiter.to, len(part)); err != nil {
			return done, err
		}
		n, err := c.Conn.Write(part)
		if done += n; err != nil {
			return done, err
		}
		b = b[n:]
	}
	return done, nil
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	c.closing.Do(func() {
		c.cancel()
		c.rates.mu.Lock()
		defer c.rates.mu.Unlock()
		if c.limiter.users--; c.limiter.users == 0 {
			delete(c.rates.all, c.machineID)
		}
	})
	return c.Conn.Close()
}

// CloseWrite half-closes the connection.
func (c *limitedConn) CloseWrite() error {
	return c.Conn.(interface{ CloseWrite() error }).CloseWrite()
}

// NetConn lets splice.Reset reach the underlying connection.
func (c *limitedConn) NetConn() net.Conn { return c.Conn }
