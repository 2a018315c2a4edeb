// Package fdpass passes file descriptors over Unix sockets (SCM_RIGHTS, see unix(7)).
//
// Message framing and the meaning of the descriptors belong to the caller. The container shim links
// this package, so it must import nothing but the standard library and x/sys.
package fdpass

import (
	"errors"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// Message describes the result of one read from a socket.
type Message struct {
	// N is the number of bytes read.
	N int
	// Files are the received descriptors, with close-on-exec set. The caller must close them.
	Files []*os.File
	// Truncated reports whether the kernel discarded data or descriptors that did not fit.
	Truncated bool
}

// Pair creates a pair of connected sockets of a type such as unix.SOCK_STREAM. It returns the caller's end, and a file that the
// caller passes to another process and then closes.
func Pair(socketType int) (ours *net.UnixConn, theirs *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, socketType|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create socket pair: %w", err)
	}
	theirs = os.NewFile(uintptr(fds[1]), "socket pair")
	if ours, err = Conn(os.NewFile(uintptr(fds[0]), "socket pair")); err != nil {
		return nil, nil, errors.Join(err, theirs.Close())
	}
	return ours, theirs, nil
}

// Conn converts a Unix socket to a connection, and closes the file.
func Conn(socket *os.File) (*net.UnixConn, error) {
	defer socket.Close()
	conn, err := net.FileConn(socket)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", socket.Name(), err)
	}
	unixConn, ok := conn.(*net.UnixConn)
	if !ok {
		return nil, errors.Join(fmt.Errorf("%s is not a Unix socket", socket.Name()), conn.Close())
	}
	return unixConn, nil
}

// Send writes data with the descriptors attached and returns the number of bytes written. On a
// stream socket the write may be short; the descriptors arrive with the first byte.
func Send(conn *net.UnixConn, data []byte, fds ...int) (int, error) {
	n, _, err := conn.WriteMsgUnix(data, rights(fds), nil)
	return n, err
}

// Receive reads once into data, with space for at least maxFiles descriptors.
func Receive(conn *net.UnixConn, data []byte, maxFiles int) (Message, error) {
	control := controlBuffer(maxFiles)
	n, controlBytes, flags, _, err := conn.ReadMsgUnix(data, control)
	if err != nil {
		return Message{}, err
	}
	return parse(n, control[:controlBytes], flags)
}

// SendBlocking is like Send for a socket in blocking mode.
func SendBlocking(socket *os.File, data []byte, fds ...int) (int, error) {
	return unix.SendmsgN(int(socket.Fd()), data, rights(fds), nil, 0)
}

// ReceiveBlocking is like Receive for a socket in blocking mode. It returns an empty Message when
// the peer has closed the connection.
func ReceiveBlocking(socket *os.File, data []byte, maxFiles int) (Message, error) {
	control := controlBuffer(maxFiles)
	for {
		n, controlBytes, flags, _, err := unix.Recvmsg(int(socket.Fd()), data, control, unix.MSG_CMSG_CLOEXEC)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return Message{}, err
		}
		return parse(n, control[:controlBytes], flags)
	}
}

func rights(fds []int) []byte {
	if len(fds) == 0 {
		return nil
	}
	return unix.UnixRights(fds...)
}

func controlBuffer(maxFiles int) []byte {
	const descriptorBytes = 4
	return make([]byte, unix.CmsgSpace(descriptorBytes*maxFiles))
}

func parse(n int, control []byte, flags int) (Message, error) {
	m := Message{N: n, Truncated: flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0}
	parts, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		return m, fmt.Errorf("parse control message: %w", err)
	}
	for _, part := range parts {
		fds, err := unix.ParseUnixRights(&part)
		if err != nil {
			continue // not SCM_RIGHTS
		}
		for _, fd := range fds {
			m.Files = append(m.Files, os.NewFile(uintptr(fd), "received"))
		}
	}
	return m, nil
}
