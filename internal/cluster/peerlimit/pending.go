package peerlimit

import (
	"container/list"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/host/pace"
)

const (
	// ConnectionBytes estimates the memory of a connection before its peer has sent anything.
	ConnectionBytes = 32 << 10
	// maxPending is the maximum number of unauthenticated connections. It lets 5,000 servers
	// connect to three ports at the same instant.
	maxPending = 16384
	// fairShareBytes is one IP address's fair share of the memory for unauthenticated connections.
	// When that memory runs out, the first connections to be closed are those by which an address
	// exceeds its share.
	fairShareBytes = 64 * ConnectionBytes
	// handshakeBytes is enough for a TLS handshake and a short request. Each further byte counts as expansion bytes,
	// which is the memory that net/http needs for an HTTP/1 header with the shortest possible fields.
	handshakeBytes, expansion = 4 << 10, 16
	// maxUserConnections is the number of one user's connections that can stop counting as unauthenticated.
	maxUserConnections = 256
	// maxHandshakeWait is how long a connection waits for its turn.
	maxHandshakeWait = 5 * time.Second
)

// Pending limits the unauthenticated connections across all ports of a server. Each connection
// counts as ConnectionBytes plus the memory for its input. Pending is safe for concurrent use.
//
// When the limit is reached, Pending closes the oldest connections. It starts with those from
// addresses that have exceeded fairShareBytes. It never refuses a new connection, because idle
// connections could then lock out all peers. One address may use the whole capacity while no other
// address needs it.
type Pending struct {
	maxBytes int
	users    Counter
	// These fields pace the work for each IP address.
	requests, handshakes pace.Callers

	mu        sync.Mutex
	bytes     int
	byAddress map[string]int
	// fair and excess are queues of *PendingConn, oldest first. A connection moves to the "excess"
	// queue if it raises the memory used by its IP address above fairShareBytes.
	fair, excess list.List
}

// NewPending returns a Pending with capacity for the given number of idle connections.
func NewPending(connections int) *Pending {
	return &Pending{maxBytes: connections * ConnectionBytes, byAddress: map[string]int{}}
}

// DefaultPending returns a limiter for unauthenticated connections that lets them use at most half
// of the process's file descriptors.
func DefaultPending() *Pending {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return NewPending(maxPending)
	}
	return NewPending(int(min(files.Cur/2, maxPending)))
}

// Track counts a new connection against the limit on unauthenticated connections. The count lasts
// until the returned PendingConn is closed or marked as authenticated.
func (p *Pending) Track(conn net.Conn) *PendingConn {
	// Peers without an IP address are all counted under the empty string.
	address, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	c := &PendingConn{Conn: conn, pending: p, address: address, endTurn: func() {}}
	c.counted, c.uncount = context.WithCancel(context.Background())
	p.mu.Lock()
	c.enqueue(&p.fair)
	p.mu.Unlock()
	c.Charge(ConnectionBytes)
	return c
}

// Listener wraps ln so that each accepted connection counts against the limit on unauthenticated
// connections. The accepted connections have the type *PendingConn.
func (p *Pending) Listener(ln net.Listener) net.Listener { return pendingListener{ln, p} }

type pendingListener struct {
	net.Listener
	pending *Pending
}

func (l pendingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.pending.Track(conn), nil
}

// PendingConn is an unauthenticated connection. Until Authenticated is called, the Pending that
// tracks the connection may close it to free capacity.
type PendingConn struct {
	net.Conn
	pending *Pending
	address string
	// counted is done once the connection no longer counts against the limit on unauthenticated connections.
	counted context.Context
	uncount context.CancelFunc
	read    atomic.Int64

	// These fields are guarded by pending.mu.
	bytes   int
	queue   *list.List
	element *list.Element
	// user is set while the connection counts toward that user's maxUserConnections.
	user    string
	endTurn func()
}

// Read implements net.Conn. The bytes that it reads count against the memory limit for unauthenticated connections.
// The first ones wait for a turn.
func (c *PendingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n == 0 || c.removed() {
		return n, err
	}
	total := int(c.read.Add(int64(n)))
	beyond := min(n, max(0, total-handshakeBytes))
	c.Charge(n + beyond*(expansion-1))
	if total == n {
		if err := c.awaitTurn(); err != nil {
			return 0, err
		}
	}
	return n, err
}

// awaitTurn paces the TLS handshakes of each address, because a replayed ClientHello costs its sender almost nothing.
// The turn ends early only if the peer authenticates.
func (c *PendingConn) awaitTurn() error {
	ctx, cancel := context.WithTimeout(c.counted, maxHandshakeWait)
	defer cancel()
	end, err := c.pending.handshakes.Await(ctx, c.address, turnTime)
	if err != nil {
		return fmt.Errorf("too many handshakes from %s: %w", c.address, err)
	}
	c.pending.mu.Lock()
	defer c.pending.mu.Unlock()
	c.endTurn = end
	return nil
}

func (c *PendingConn) removed() bool { return c.counted.Err() != nil }

// Close closes the connection and stops counting it against the limit on unauthenticated
// connections.
func (c *PendingConn) Close() error {
	c.pending.mu.Lock()
	c.remove()
	if c.user != "" {
		c.pending.users.Release(c.user, 1)
		c.user = ""
	}
	c.pending.mu.Unlock()
	return c.Conn.Close()
}

// Authenticated stops counting the connection against the limit on unauthenticated connections.
// From then on, the caller is responsible for applying the authenticated peer's limits.
func (c *PendingConn) Authenticated() {
	c.pending.mu.Lock()
	defer c.pending.mu.Unlock()
	c.remove()
	c.endTurn()
}

// authenticatedAs is like Authenticated, but has no effect while the user has maxUserConnections others.
func (c *PendingConn) authenticatedAs(user string) {
	c.pending.mu.Lock()
	defer c.pending.mu.Unlock()
	if !c.removed() && c.pending.users.Acquire(user, 1, maxUserConnections) {
		c.user = user
		c.remove()
		c.endTurn()
	}
}

// Charge counts n more bytes against the memory limit for unauthenticated connections. If the limit
// is exceeded, Charge closes some connections, possibly including this one.
func (c *PendingConn) Charge(n int) {
	if n <= 0 || c.removed() {
		return
	}
	for _, evicted := range c.charge(n) {
		_ = evicted.Conn.Close() // its owner sees an error and cleans up
	}
}

func (c *PendingConn) charge(n int) (evicted []*PendingConn) {
	p := c.pending
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.removed() {
		return nil
	}
	c.bytes += n
	p.bytes += n
	p.byAddress[c.address] += n
	if c.queue == &p.fair && p.byAddress[c.address] > fairShareBytes {
		p.fair.Remove(c.element)
		c.enqueue(&p.excess)
	}
	for p.bytes > p.maxBytes {
		oldest := p.excess.Front()
		if oldest == nil {
			oldest = p.fair.Front()
		}
		victim := oldest.Value.(*PendingConn)
		victim.remove()
		evicted = append(evicted, victim)
	}
	return evicted
}

// enqueue appends the connection to a queue. The caller holds pending.mu.
func (c *PendingConn) enqueue(queue *list.List) { c.queue, c.element = queue, queue.PushBack(c) }

// remove stops counting the connection. The caller holds pending.mu.
func (c *PendingConn) remove() {
	if c.removed() {
		return
	}
	c.uncount()
	p := c.pending
	c.queue.Remove(c.element)
	p.bytes -= c.bytes
	if p.byAddress[c.address] -= c.bytes; p.byAddress[c.address] == 0 {
		delete(p.byAddress, c.address)
	}
}
