package network

import (
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cork"
	"github.com/argon-cluster/argon/internal/host/nonblock"
)

// forwardKeepAlive lets an idle forwarded connection survive 15 minutes without a response, which
// is about as long as Linux retransmits data. Go's default closes the connection after 150 seconds,
// but a fenced guest or a partitioned server may return later than that.
var forwardKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 15 * time.Second, Count: 60}

// tolerateOutages applies forwardKeepAlive to the TCP sockets beneath the connections.
func tolerateOutages(conns ...net.Conn) {
	for _, conn := range conns {
		if tcp := tcpSocket(conn); tcp != nil {
			_ = tcp.SetKeepAliveConfig(forwardKeepAlive) // fails only if the connection is closed
		}
	}
}

// skipTimeWait frees a connection's source port as soon as the peer has acknowledged its close, and so all of its data. The
// tunnels to a server share one range of ports with each other, and on the data port with replication. Sockets in TIME_WAIT
// would use up that range at about 470 connections per second, which any client of any workload can cause.
func skipTimeWait(conn net.Conn) {
	tcp := tcpSocket(conn)
	if tcp == nil {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil { // These calls fail only if the connection is closed.
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_TCP, unix.TCP_LINGER2, -1) })
	}
}

// tcpSocket returns the TCP socket beneath a connection, or nil if there is none.
func tcpSocket(conn net.Conn) *net.TCPConn {
	tcp, _ := socketOf(conn).(*net.TCPConn)
	return tcp
}

// socketOf removes the wrappers of a connection.
func socketOf(conn net.Conn) net.Conn {
	switch c := conn.(type) {
	case *cork.Conn:
		return socketOf(c.Conn)
	case *nonblock.Conn:
		return socketOf(c.Conn)
	case interface{ NetConn() net.Conn }:
		return socketOf(c.NetConn())
	}
	return conn
}
