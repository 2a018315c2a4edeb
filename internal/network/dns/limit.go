package dns

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// Package filter limits the rate of each workload's packets. This file limits what a workload can
// hold at one time.

const (
	// forwardsPerWorkload limits one workload's queries that wait for a resolver.
	forwardsPerWorkload = 64
	// streamsPerWorkload limits one workload's TCP connections.
	streamsPerWorkload = 16
	// queriesPerStream keeps pipelined queries from bypassing the limit on packets.
	queriesPerStream = 16
)

// slots limits a resource in total and for each workload. It is safe for concurrent use.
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

// workloadAt returns the name of the machine or container that has an address. It returns "" for
// all unassigned addresses, because a guest can choose any number of link-local ones.
func workloadAt(n layout.Network, client net.Addr) string {
	if c, ok := client.(interface{ AddrPort() netip.AddrPort }); ok {
		ip := c.AddrPort().Addr().Unmap()
		for m := range n.All() {
			if slices.Contains(m.Addresses, ip) {
				return m.Machine
			}
		}
	}
	return ""
}

// streamListener closes each new connection for which the service has no slot.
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
