package network

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
)

// Splice copies data between two connections in both directions. It stops when both directions
// reach EOF, when either direction fails, or when ctx is done. It then closes both connections. If
// one connection fails, Splice resets the other, so that a truncated stream does not look complete.
func Splice(ctx context.Context, a, b net.Conn) { spliceUntil(ctx, a, b) }

// splice copies data between two connections in both directions. It stops when both directions
// reach EOF, when either direction fails, or when the connections are closed. It then closes both
// connections. If one connection fails, splice resets the other, so that a truncated stream does
// not look complete.
func splice(a, b net.Conn) {
	var wg sync.WaitGroup
	for _, d := range [2][2]net.Conn{{a, b}, {b, a}} {
		wg.Go(func() {
			if err := copyHalf(d[0], d[1]); err != nil {
				reset(a)
				reset(b)
			}
		})
	}
	wg.Wait()
	_ = a.Close()
	_ = b.Close()
}

// copyHalf copies one direction and propagates its EOF as a half-close. The other direction may
// continue.
func copyHalf(to, from net.Conn) error {
	if _, err := io.Copy(to, from); err != nil {
		return err
	}
	half, ok := to.(interface{ CloseWrite() error })
	if !ok {
		return errors.New("connection does not support half-close")
	}
	return half.CloseWrite()
}

// reset closes a connection so that the peer sees an error instead of EOF.
func reset(conn net.Conn) {
	if slow, ok := conn.(*limitedConn); ok {
		slow.cancel() // unblocks rate-limited I/O
		conn = slow.Conn
	}
	if inner, ok := conn.(interface{ NetConn() net.Conn }); ok {
		conn = inner.NetConn() // unwraps a TLS connection
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = conn.Close()
}
