// Package peerlimit limits the resources that one peer can consume at a server's port: connections, requests and
// buffered bytes. A peer is an untrusted server, or a user with a client certificate. The package also limits the
// connections of peers that have not authenticated (docs/decisions/0066).
package peerlimit

import (
	"errors"
	"sync"
	"time"
)

// turnTime is the longest turn of an API request or a TLS handshake. Without a certificate or a valid token, each uses
// all of it, so an address can start pace.Concurrency of them in that time.
const turnTime = 200 * time.Millisecond

// ErrExceeded is returned when a peer has reached one of its limits.
var ErrExceeded = errors.New("the remote server's limit on connections, " +
	"requests or bytes in flight from one caller was exceeded; try again later")

// Counter tracks each peer's usage of one resource, such as connections. The zero value is ready
// to use and is safe for concurrent use.
type Counter struct {
	mu   sync.Mutex
	used map[string]int
}

// Acquire adds n to a peer's count, unless the count would then exceed limit.
func (c *Counter) Acquire(peerID string, n, limit int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.used[peerID]+n > limit {
		return false
	}
	if c.used == nil {
		c.used = map[string]int{}
	}
	c.used[peerID] += n
	return true
}

// Release subtracts n from a peer's count.
func (c *Counter) Release(peerID string, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.used[peerID] <= n {
		delete(c.used, peerID)
		return
	}
	c.used[peerID] -= n
}

// Limits holds the limits that one port applies to each calling server.
type Limits struct {
	Connections int
	// Requests limits the requests in progress, including open streams.
	Requests int
	// Bytes limits the total size of the requests in progress and of the responses that have not
	// been sent yet.
	Bytes int
}

// usage counts the connections, requests and buffered bytes that each calling server has at one
// port.
type usage struct{ connections, requests, bytes Counter }

// headerBytes estimates the memory of a request's headers.
func headerBytes(header map[string][]string) (n int) {
	const overhead = 32 // per field, as in HPACK
	for name, values := range header {
		for _, value := range values {
			n += len(name) + len(value) + overhead
		}
	}
	return n
}
