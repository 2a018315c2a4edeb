package peerlimit

import (
	"net"
	"sync"

	"golang.org/x/net/http2"

	"github.com/argon-cluster/argon/internal/host/h2conn"
)

// conn is a connection that counts the bytes that gRPC buffers for each of its streams. It does so
// by parsing the HTTP/2 frame headers in both directions. Interceptors alone cannot count these
// bytes, because gRPC buffers a request before the interceptors run, and buffers a response after
// they have returned.
type conn struct {
	net.Conn
	raw     net.Conn
	port    *GRPC
	peerID  string
	limited func() bool
	// The "in" scanner is used only by the gRPC goroutine that reads the connection. The "out"
	// scanner is used only by the gRPC goroutine that writes to it.
	in, out h2conn.Scanner

	mu sync.Mutex
	// counted is set while the connection counts against Limits.Connections.
	counted bool
	// held maps a stream's ID to the number of bytes that are buffered for that stream. It contains
	// only the streams that are subject to limits. It is nil after Close.
	held map[uint32]int
}

// connAddr is a net.Addr that carries a pointer to its connection. GRPC.admit needs it because gRPC
// exposes only a connection's address, not the connection itself.
type connAddr struct {
	net.Addr
	conn *conn
}

func (c *conn) LocalAddr() net.Addr { return connAddr{c.Conn.LocalAddr(), c} }

// Read implements net.Conn. It never reads past the end of an HTTP/2 frame, so the scanner c.in
// always describes the frame that gRPC is currently handling.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), c.in.Next())])
	if c.in.Advance(p[:n]) {
		switch c.in.Kind() {
		case http2.FrameData:
			if !c.hold(c.in.Stream(), c.in.Len()) {
				return 0, ErrExceeded
			}
		case http2.FrameRSTStream:
			c.end(c.in.Stream())
		}
	}
	return n, err
}

func (c *conn) Write(p []byte) (int, error) {
	c.out.Scan(p, func() {
		switch kind := c.out.Kind(); {
		case kind == http2.FrameData:
			c.release(c.out.Stream(), c.out.Len())
		case kind == http2.FrameRSTStream, kind == http2.FrameHeaders && c.out.Flags().Has(http2.FlagHeadersEndStream):
			c.end(c.out.Stream())
		}
	})
	return c.Conn.Write(p)
}

func (c *conn) Close() error {
	c.mu.Lock()
	for _, n := range c.held {
		c.port.requests.Release(c.peerID, 1)
		c.port.bytes.Release(c.peerID, n)
	}
	if c.counted {
		c.port.connections.Release(c.peerID, 1)
	}
	c.held, c.counted = nil, false
	c.mu.Unlock()
	return c.Conn.Close()
}

// open counts a new stream and its first n bytes against the calling server's limits. It returns
// false if that would exceed maxRequests or maxBytes.
func (c *conn) open(stream uint32, n, maxRequests, maxBytes int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.held == nil || !c.port.requests.Acquire(c.peerID, 1, maxRequests) {
		return false
	}
	if !c.port.bytes.Acquire(c.peerID, n, maxBytes) {
		c.port.requests.Release(c.peerID, 1)
		return false
	}
	c.held[stream] = n
	return true
}

// hold adds n bytes to a stream's count of buffered bytes. If the calling server then exceeds its
// byte limit, hold closes the connection and returns false.
func (c *conn) hold(stream uint32, n int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.held[stream]; !ok {
		return true
	}
	if !c.port.bytes.Acquire(c.peerID, n, c.port.Bytes) {
		_ = c.raw.Close() // gRPC notices, drops its buffers and calls Close
		return false
	}
	c.held[stream] += n
	return true
}

func (c *conn) release(stream uint32, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n = min(n, c.held[stream]); n > 0 {
		c.held[stream] -= n
		c.port.bytes.Release(c.peerID, n)
	}
}

func (c *conn) end(stream uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n, ok := c.held[stream]; ok {
		delete(c.held, stream)
		c.port.requests.Release(c.peerID, 1)
		c.port.bytes.Release(c.peerID, n)
	}
}
