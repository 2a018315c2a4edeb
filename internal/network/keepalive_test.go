package network

import (
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cork"
)

// keepAliveTimeout returns how long a TCP socket, given by its descriptor, outlasts a silent peer.
func keepAliveTimeout(fd int) time.Duration {
	count, _ := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT)
	interval, _ := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL)
	return time.Duration(count*interval) * time.Second
}

// A connection that is forwarded through a tunnel uses four sockets in Ports. All of them must
// outlast a long freeze or partition.
func TestForwardedSocketsOutlastAnOutage(t *testing.T) {
	w := newTestCluster(t)
	w.serveTarget(web, func(conn net.Conn) { _, _ = io.Copy(conn, conn) })
	w.publish(Publication{Port: 8080, Target: web, ServerID: "b"})
	conn := w.dial(<-w.listenAddr("a", "8080"))
	_, _ = conn.Write([]byte{1}) // Read reports the error
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	sockets := 0
	for fd := range 1024 {
		if keepAliveTimeout(fd) > 10*time.Minute {
			if on, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE); on != 0 {
				sockets++
			}
		}
	}
	if sockets < 4 {
		t.Errorf("%d sockets outlast a 10-minute outage, want 4", sockets)
	}
	if tcpSocket(tls.Client(cork.New(conn), nil)) != conn {
		t.Error("the socket beneath a data port connection was not found")
	}
}
