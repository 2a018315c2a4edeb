package frontend

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// serveAt listens on a TCP address, which the host need not have yet, and runs serve in the
// background. The stop function closes the listener and its connections, and waits for serve.
func serveAt(ctx context.Context, address string, serve func(net.Listener)) (stop func(), err error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var optErr error
		err := c.Control(func(fd uintptr) { optErr = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
		return errors.Join(err, optErr)
	}}
	config.SetMultipathTCP(false)
	inner, err := config.Listen(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	ln := &trackingListener{Listener: inner}
	var serving sync.WaitGroup
	serving.Go(func() { serve(ln) })
	return func() {
		_ = ln.Close() // The serve function may have closed it already.
		serving.Wait()
		for conn := range ln.open.Range {
			_ = conn.(net.Conn).Close()
		}
	}, nil
}

// trackingListener remembers its open connections, including those that an HTTP handler hijacks.
type trackingListener struct {
	net.Listener
	open sync.Map // The keys are of type net.Conn.
}

func (l *trackingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	l.open.Store(conn, nil)
	return &trackedConn{conn, l}, nil
}

type trackedConn struct {
	net.Conn
	listener *trackingListener
}

func (c *trackedConn) Close() error {
	c.listener.open.Delete(c.Conn)
	return c.Conn.Close()
}
