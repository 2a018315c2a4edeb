package network

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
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

func TestClosedTunnelDeliversItsDataAndFreesItsPort(t *testing.T) {
	const size = 4 << 20
	w, received := newTestCluster(t), make(chan int64, 1)
	w.serveTarget(web, func(conn net.Conn) {
		n, _ := io.Copy(io.Discard, conn) // The count reports the error.
		received <- n
	})
	conn, err := w.a.Dial(t.Context(), "b", web)
	if err != nil {
		t.Fatal(err)
	}
	socket := fmt.Sprintf(":%04X 0100007F:%04X", conn.LocalAddr().(*net.TCPAddr).Port, conn.RemoteAddr().(*net.TCPAddr).Port)
	_, _ = conn.Write(make([]byte, size))
	_ = conn.Close()
	if n := <-received; n != size {
		t.Errorf("the guest received %d bytes, want %d", n, size)
	}
	const halfOfTimeWait = 30 * time.Second
	for deadline := time.Now().Add(halfOfTimeWait); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if table, err := os.ReadFile("/proc/net/tcp"); err == nil && !strings.Contains(string(table), socket) {
			return
		}
	}
	t.Error("the closed tunnel still has its port")
}
