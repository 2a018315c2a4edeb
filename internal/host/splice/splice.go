// Package splice joins two stream connections. Choosing and opening the connections is the job of its callers.
package splice

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
)

// Join copies data between two connections in both directions. It stops when both directions
// reach EOF, when either direction fails, or when ctx is done. It then closes both connections. If
// one connection fails, Join resets the other, so that a truncated stream does not look complete.
func Join(ctx context.Context, a, b net.Conn) {
	resetBoth := func() {
		Reset(a)
		Reset(b)
	}
	defer context.AfterFunc(ctx, resetBoth)()
	var wg sync.WaitGroup
	for _, d := range [2][2]net.Conn{{a, b}, {b, a}} {
		wg.Go(func() {
			if err := copyHalf(d[0], d[1]); err != nil {
				resetBoth()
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

// Reset closes a connection so that the peer sees an error instead of EOF. A wrapper, such as a TLS connection, must
// have the method NetConn.
func Reset(conn net.Conn) {
	switch conn := conn.(type) {
	case interface{ NetConn() net.Conn }:
		Reset(conn.NetConn())
	case *net.TCPConn:
		_ = conn.SetLinger(0)
	}
	_ = conn.Close()
}
