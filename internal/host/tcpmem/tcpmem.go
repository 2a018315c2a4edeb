// Package tcpmem limits the kernel memory that a process's TCP sockets hold for peers that stop reading. Limits on the
// number of connections and on the Go heap belong to its callers.
//
// Linux grows the buffers of one socket to several MiB, and all sockets of a host share a pool of about 9% of its memory
// (tcp_mem in tcp(7)). A few hundred stalled downloads could fill that pool, and so throttle etcd and replication.
package tcpmem

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// interval is the time between two comparisons with the limit.
	interval = 250 * time.Millisecond
	// historyIntervals is the number of intervals over which a socket's past traffic fades.
	historyIntervals = 32
	// unsentBytes is how much a socket accepts beyond its peer's receive window. It does not limit the data in flight.
	unsentBytes = 64 << 10
	// windowBytes is the receive window that LimitWindow sets. It allows 1 Gbit/s at a round trip of 1.5 ms.
	windowBytes = 192 << 10
	// orphanBytes is the most that a closed socket may hold without being counted. The kernel limits their number.
	orphanBytes = 8 << 10
	// lingerTimeout is how long the peer of a closed socket may accept nothing. It is about the kernel's limit for an orphan.
	lingerTimeout = 2 * time.Minute
)

// DefaultLimit returns a limit in bytes that suits one process. It is about a third of the kernel's pool, and at most 4 GiB.
func DefaultLimit() uint64 { return min(host.TotalMemory()/32, 4<<30) }

// Budget limits the memory of a set of sockets. While they hold more, it resets those that would take longest to drain at
// their recent rate. It thus needs no identity of a client, and spares idle connections and fast transfers.
// It is safe for concurrent use.
type Budget struct {
	limit uint64

	mu sync.Mutex
	// added holds the sockets that Run has not seen yet.
	added   []*socket
	stopped bool
}

// NewBudget returns a Budget of limit bytes, which has no effect until Run is called.
func NewBudget(limit uint64) *Budget { return &Budget{limit: limit} }

// Add counts a connection until it is closed. If the caller closes the result instead of c, the count lasts until the peer has
// accepted the remaining data. Add returns a connection that is not a *net.TCPConn unchanged.
func (b *Budget) Add(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	setOption(tcp, unix.SOL_TCP, unix.TCP_NOTSENT_LOWAT, unsentBytes)
	b.add(&socket{handle: tcp})
	return conn{tcp, b}
}

func (b *Budget) add(s *socket) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.stopped {
		s.abandon()
		return
	}
	b.added = append(b.added, s)
}

// Listener returns a listener that passes each connection of ln through Add.
func (b *Budget) Listener(ln net.Listener) net.Listener { return listener{ln, b} }

type listener struct {
	net.Listener

	budget *Budget
}

func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.budget.Add(c), nil
}

// Run enforces the limit until ctx is done. It must be called once.
func (b *Budget) Run(ctx context.Context) {
	var sockets []*socket
	for backoff.Sleep(ctx, interval) == nil {
		sockets = b.enforce(sockets)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stopped = true
	for _, s := range append(sockets, b.added...) {
		s.abandon()
	}
}

// enforce measures the known and the added sockets, resets those beyond the limit, and returns the ones that were open.
func (b *Budget) enforce(sockets []*socket) []*socket {
	b.mu.Lock()
	sockets, b.added = append(sockets, b.added...), nil
	b.mu.Unlock()
	sockets = slices.DeleteFunc(sockets, func(s *socket) bool { return !s.update() })
	for _, s := range victims(sockets, b.limit) {
		s.reset()
	}
	return sockets
}

// victims returns the sockets to reset so that the others hold at most limit bytes. It reorders sockets.
func victims(sockets []*socket, limit uint64) []*socket {
	var total uint64
	for _, s := range sockets {
		total += s.held
	}
	if total <= limit {
		return nil
	}
	slices.SortFunc(sockets, func(a, b *socket) int { return cmp.Compare(b.drainTime(), a.drainTime()) })
	n := 0
	for ; total > limit; n++ {
		total -= sockets[n].held
	}
	return sockets[:n]
}

// LimitWindow keeps a socket's receive buffer from growing, so that a slow transfer takes little of a Budget. It suits
// connections within a cluster, whose round trips are short.
func LimitWindow(c *net.TCPConn) {
	setOption(c, unix.SOL_SOCKET, unix.SO_RCVBUF, windowBytes)
	setOption(c, unix.SOL_TCP, unix.TCP_WINDOW_CLAMP, windowBytes) // The handshake has set a lower one.
}
