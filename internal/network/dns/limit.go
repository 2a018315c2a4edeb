package dns

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file limits how many queries and TCP connections each workload can have at once.
// The packet rate of each workload is limited separately, by package filter.

const (
	// queriesPerWorkload is the maximum number of queries per workload that may be waiting for their lookup.
	queriesPerWorkload = 256
	// forwardsPerWorkload is the maximum number of queries per workload that may be waiting for an
	// upstream resolver.
	forwardsPerWorkload = 64
	// streamsPerWorkload limits one workload's TCP connections.
	streamsPerWorkload = 16
	// queriesPerStream is the maximum number of queries per TCP connection. It keeps pipelined
	// queries from bypassing the packet rate limit.
	queriesPerStream = 16
	// datagramsPerSecond and datagramBurst limit the datagrams that are read from one socket. Package filter cannot do
	// that alone, because it sees one packet where a sender with UDP segmentation offload has sent a hundred.
	datagramsPerSecond, datagramBurst = 10000, 2000
	// maxWaitingReplies is the maximum number of replies that may be waiting for free space in one socket's send buffer. Replies to
	// an address that does not answer neighbor discovery fill that buffer for seconds.
	maxWaitingReplies = 512
	// streamBufferBytes is the size of a TCP connection's send buffer, and replyTimeout is how long a reply may wait there.
	streamBufferBytes, replyTimeout = 16 << 10, 2 * time.Second
	// drainInterval is how often a closing connection checks whether its replies have been acknowledged.
	drainInterval = 10 * time.Millisecond
)

var errTooManyReplies = errors.New("too many DNS replies are waiting to be sent")

// slots limits the concurrent use of a resource, such as TCP connections. It enforces both a total
// limit and a limit per workload. It is safe for concurrent use.
type slots struct {
	perWorkload int

	mu   sync.Mutex
	free int
	used map[string]int
}

func newSlots(total, perWorkload int) *slots {
	return &slots{perWorkload: perWorkload, free: total, used: map[string]int{}}
}

// acquire takes a slot for a workload, and reports whether one was available.
func (s *slots) acquire(workload string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free == 0 || s.used[workload] == s.perWorkload {
		return false
	}
	s.free--
	s.used[workload]++
	return true
}

func (s *slots) release(workload string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free++
	if s.used[workload]--; s.used[workload] == 0 {
		delete(s.used, workload)
	}
}

// workloadAt returns the name of the machine or container that has the client's address. It returns
// "" for any address that Argon has not assigned, so that all such addresses share one limit.
// Otherwise a guest could evade its limit by using many link-local addresses.
func workloadAt(n layout.Network, client net.Addr) string { return memberAt(n, client).Machine }

// memberAt returns the interface that has the client's address, or the zero value.
func memberAt(n layout.Network, client net.Addr) layout.Member {
	ip := clientIP(client)
	for m := range n.All() {
		if slices.Contains(m.Addresses, ip) {
			return m
		}
	}
	return layout.Member{}
}

func clientIP(client net.Addr) netip.Addr {
	if c, ok := client.(interface{ AddrPort() netip.AddrPort }); ok {
		return c.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// streamListener is a listener that closes each new connection that would exceed the TCP connection
// limits.
type streamListener struct {
	net.Listener
	service *service
}

// Accept implements net.Listener.
func (l streamListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		streams, workload := l.service.streams, workloadAt(l.service.now(), conn.RemoteAddr())
		if streams.acquire(workload) {
			tcp := conn.(*net.TCPConn)
			_ = tcp.SetWriteBuffer(streamBufferBytes) // This fails only if the connection is closed.
			return &stream{tcp, sync.OnceFunc(func() { streams.release(workload) })}, nil
		}
		_ = conn.Close()
	}
}

// stream is a connection that releases its slot when it is closed.
type stream struct {
	*net.TCPConn
	release func()
}

// Write implements net.Conn.
func (s *stream) Write(p []byte) (int, error) {
	if err := s.SetWriteDeadline(time.Now().Add(replyTimeout)); err != nil {
		return 0, err
	}
	return s.TCPConn.Write(p)
}

// Close implements net.Conn. It resets the connection unless the client takes its replies in time. The kernel would
// otherwise keep them, in the memory that all sockets of the server share.
func (s *stream) Close() error {
	defer s.release()
	for end := time.Now().Add(replyTimeout); s.unacknowledgedBytes() > 0; time.Sleep(drainInterval) {
		if time.Now().After(end) {
			return errors.Join(s.SetLinger(0), s.TCPConn.Close())
		}
	}
	return s.TCPConn.Close()
}

// unacknowledgedBytes returns 0 if the connection is closed.
func (s *stream) unacknowledgedBytes() (n int) {
	if raw, err := s.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
	}
	return n
}

// datagramConn is a UDP socket that limits the rate of queries and the number of waiting replies, and drops queries that are
// expensive to parse.
type datagramConn struct {
	net.PacketConn
	queries *rate.Limiter
	replies *semaphore.Weighted
}

func limitDatagrams(c net.PacketConn) datagramConn {
	return datagramConn{c, rate.NewLimiter(datagramsPerSecond, datagramBurst), semaphore.NewWeighted(maxWaitingReplies)}
}

// ReadFrom implements net.PacketConn.
func (c datagramConn) ReadFrom(query []byte) (int, net.Addr, error) {
	time.Sleep(c.queries.Reserve().Delay()) // The kernel drops the excess.
	n, client, err := c.PacketConn.ReadFrom(query)
	if hasRecords(query[:n]) {
		n = 0 // The server ignores a message without a header.
	}
	return n, client, err
}

// WriteTo implements net.PacketConn.
func (c datagramConn) WriteTo(reply []byte, client net.Addr) (int, error) {
	if !c.replies.TryAcquire(1) {
		return 0, errTooManyReplies
	}
	defer c.replies.Release(1)
	return c.PacketConn.WriteTo(reply, client)
}
