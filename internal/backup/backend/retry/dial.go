package retry

import (
	"cmp"
	"context"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Dial opens a TCP connection that fails when the peer has been unreachable for 30 seconds, so that a
// request is retried long before Timeout.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	const userTimeout = 30 * time.Second
	dialer := net.Dialer{Timeout: 10 * time.Second, Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlErr := c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
		})
		return cmp.Or(controlErr, err)
	}}
	return dialer.DialContext(ctx, network, address)
}
