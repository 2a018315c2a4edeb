package dns

import (
	"net"
	"net/netip"
	"slices"
	"sync"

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
)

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
			return &stream{conn, sync.OnceFunc(func() { streams.release(workload) })}, nil
		}
		_ = conn.Close()
	}
}

// stream is a connection that releases its slot when it is closed.
type stream struct {
	net.Conn
	release func()
}

// Close implements net.Conn.
func (s *stream) Close() error {
	s.release()
	return s.Conn.Close()
}
