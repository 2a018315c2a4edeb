// Package splice joins two stream connections. Choosing and opening the connections is the job of its callers.
package splice

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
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
	x, y := &end{conn: a}, &end{conn: b}
	for _, d := range [2][2]*end{{x, y}, {y, x}} {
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
func copyHalf(to, from *end) error {
	if _, err := io.Copy(to, from.conn); err != nil {
		return err
	}
	if err := from.missedReset(); err != nil {
		return err
	}
	half, ok := to.conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.New("connection does not support half-close")
	}
	return half.CloseWrite()
}

// end is one of two joined connections.
type end struct {
	conn net.Conn
	// mu is held during a write, and guards its error.
	mu  sync.Mutex
	err error
}

func (e *end) Write(p []byte) (n int, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n, e.err = e.conn.Write(p)
	return n, e.err
}

// missedReset returns an error if a read has got EOF only because Linux reported the connection's reset to a write instead.
func (e *end) missedReset() error {
	if !disconnected(e.conn) {
		return nil // A write might block.
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.err
}

// disconnected reports whether conn is a TCP connection that has ended in both directions.
func disconnected(conn net.Conn) (ended bool) {
	switch conn := conn.(type) {
	case interface{ NetConn() net.Conn }:
		return disconnected(conn.NetConn())
	case *net.TCPConn:
		ended = true
		if raw, err := conn.SyscallConn(); err == nil { // These calls fail only if conn is closed.
			_ = raw.Control(func(fd uintptr) {
				_, err := syscall.Getpeername(int(fd))
				ended = errors.Is(err, syscall.ENOTCONN)
			})
		}
	}
	return ended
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
