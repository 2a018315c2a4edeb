package probe

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

const (
	maxPacket = 1<<16 - 1
	// The overheads are the sizes of the IP and UDP headers.
	overhead4, overhead6 = 28, 48
	packetAttempts       = 5
)

func echoPackets(conn net.PacketConn) {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := conn.ReadFrom(buf)
		if err != nil {
			return
		}
		_, _ = conn.WriteTo(buf[:n], from) // The peer notices a missing reply.
	}
}

func serveStream(conn net.Conn, op Op) {
	to := io.Discard
	if op == echo {
		to = conn
	}
	if _, err := conn.Write([]byte{'\n'}); err == nil {
		_, _ = io.Copy(to, conn)
	}
}

func openStream(peer string, op Op) (*net.TCPConn, error) {
	conn, err := dial("tcp", peer)
	if err != nil {
		return nil, err
	}
	request, _ := json.Marshal(Request{Op: op}) // A Request has only strings and numbers.
	if err := roundTrip(conn, request); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn.(*net.TCPConn), nil
}

// roundTrip sends a message and waits for one byte.
func roundTrip(conn net.Conn, message []byte) error {
	if _, err := conn.Write(message); err != nil {
		return err
	}
	_, err := conn.Read(make([]byte, 1))
	return err
}

// measureNetwork checks the MTU before the throughput, because TCP hangs on a path that drops large packets.
func measureNetwork(peer string) (m Measurement, err error) {
	conn, err := openStream(peer, echo)
	if err != nil {
		return m, err
	}
	defer conn.Close()
	if err := m.sample(func(int) error { return roundTrip(conn, []byte{0}) }); err != nil {
		return m, err
	}
	if m.MTU, err = checkMTU(peer, time.Second+2*m.MaxLatency); err != nil {
		return m, err
	}
	m.BytesPerSecond, err = measureThroughput(peer)
	return m, err
}

// checkMTU returns the MTU of the route to a peer, and an error if a packet of that size is not echoed.
func checkMTU(peer string, timeout time.Duration) (mtu int, err error) {
	conn, err := dial("udp", peer)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	mtu, overhead, err := forbidFragments(conn.(*net.UDPConn))
	if err != nil {
		return 0, fmt.Errorf("get the MTU: %w", err)
	}
	packet, reply := bytes.Repeat([]byte{1}, min(mtu, maxPacket)-overhead), make([]byte, maxPacket)
	for range packetAttempts {
		if _, err = conn.Write(packet); err != nil {
			break
		}
		_ = conn.SetReadDeadline(time.Now().Add(timeout)) // It fails only after Close.
		if _, err = conn.Read(reply); err == nil {
			return mtu, nil
		}
	}
	return mtu, fmt.Errorf("packets of the network's MTU, %d bytes, are lost: check the MTU of the servers' NICs "+
		"and switches: %w", mtu, err)
}

// forbidFragments sets the DF flag on a socket's packets. It returns the MTU of the socket's route, and the number
// of bytes that the headers take.
func forbidFragments(conn *net.UDPConn) (mtu, overhead int, err error) {
	level, discover, get, overhead := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_MTU, overhead4
	if conn.RemoteAddr().(*net.UDPAddr).IP.To4() == nil {
		level, discover, get, overhead = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_MTU, overhead6
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, 0, err
	}
	controlErr := raw.Control(func(fd uintptr) {
		if err = unix.SetsockoptInt(int(fd), level, discover, unix.IP_PMTUDISC_DO); err == nil {
			mtu, err = unix.GetsockoptInt(int(fd), level, get)
		}
	})
	return mtu, overhead, errors.Join(controlErr, err)
}

func measureThroughput(peer string) (bytesPerSecond uint64, err error) {
	conn, err := openStream(peer, discard)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	buf, sent, start := make([]byte, 128<<10), 0, time.Now()
	for ; time.Since(start) < measureTime; sent += len(buf) {
		if _, err := conn.Write(buf); err != nil {
			return 0, err
		}
	}
	if err := conn.CloseWrite(); err != nil {
		return 0, err
	}
	_, err = io.Copy(io.Discard, conn) // The peer closes the connection when it has received everything.
	return rate(sent, start), err
}
