package tcpmem

import (
	"io"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// conn is a connection in a Budget.
type conn struct {
	*net.TCPConn

	budget *Budget
}

// NetConn lets splice.Reset reach the socket.
func (c conn) NetConn() net.Conn { return c.TCPConn }

// Close leaves a duplicate of the socket with the Budget if much data remains to be delivered. The kernel would keep that
// data for minutes, where nothing could measure or free it.
func (c conn) Close() error {
	if input, output, _ := queues(c); input+output <= orphanBytes || resetsOnClose(c) {
		return c.TCPConn.Close()
	}
	duplicate, err := c.File()
	if err != nil {
		return c.TCPConn.Close()
	}
	err = c.TCPConn.Close() // After the shutdown, a blocked read would get EOF instead of an error.
	setOption(duplicate, unix.SOL_TCP, unix.TCP_USER_TIMEOUT, int(lingerTimeout.Milliseconds()))
	control(duplicate, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RDWR) })
	c.budget.add(&socket{handle: duplicate, lingering: true})
	return err
}

// resetsOnClose reports whether a socket has unread data, so that the kernel frees all of its memory when it is closed. Data
// that has arrived out of order does not have that effect.
func resetsOnClose(c syscall.Conn) bool {
	var unread int
	control(c, func(fd int) (err error) {
		unread, err = unix.IoctlGetInt(fd, unix.SIOCINQ)
		return err
	})
	return unread > 0
}

// socket is what a Budget knows of one socket.
type socket struct {
	handle interface {
		syscall.Conn
		io.Closer
	}
	// lingering is set if the connection has been closed, and the Budget owns handle.
	lingering bool
	// held is the kernel memory, in bytes.
	held uint64
	// moved counts the bytes that were received or acknowledged. In recent, each of them fades with historyIntervals.
	moved, recent uint64
}

// update measures the socket, and reports whether it is still open.
func (s *socket) update() bool {
	input, output, open := queues(s.handle)
	s.held = input + output
	switch {
	case !open:
		return false
	case s.lingering && s.held <= orphanBytes:
		s.abandon()
		return false
	case s.lingering && output == 0: // The input will never be read.
		s.reset()
		return false
	case s.lingering:
		s.held = max(s.held, unsentBytes) // This limits the number of their file descriptors.
	}
	s.recent -= s.recent / historyIntervals
	if s.held > 0 {
		control(s.handle, s.countTraffic)
	}
	return true
}

func (s *socket) countTraffic(fd int) error {
	info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)
	if err != nil {
		return err
	}
	moved := info.Bytes_acked + info.Bytes_received
	s.recent += moved - s.moved
	s.moved = moved
	return nil
}

// drainTime is proportional to the time that the socket needs to drain. The constant favors a socket that holds little.
func (s *socket) drainTime() float64 { return float64(s.held) / float64(s.recent+unsentBytes) }

// reset frees the socket's memory at once. Its owner and its peer get errors.
func (s *socket) reset() {
	control(s.handle, func(fd int) error {
		return unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	})
	_ = s.handle.Close() // Its owner may just have closed it.
}

// abandon leaves a lingering socket to the kernel.
func (s *socket) abandon() {
	if s.lingering {
		_ = s.handle.Close() // It may have been reset.
	}
}

// queues returns the kernel memory for a socket's unread input and its unacknowledged output, in bytes.
func queues(c syscall.Conn) (input, output uint64, open bool) {
	var info [unix.SK_MEMINFO_VARS]uint32
	size := uint32(unsafe.Sizeof(info))
	open = control(c, func(fd int) error {
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
		if errno != 0 {
			return errno
		}
		return nil
	})
	return uint64(info[unix.SK_MEMINFO_RMEM_ALLOC]), uint64(info[unix.SK_MEMINFO_WMEM_QUEUED]), open
}

func setOption(c syscall.Conn, level, name, value int) {
	control(c, func(fd int) error { return unix.SetsockoptInt(fd, level, name, value) })
}

// control calls f with a socket's descriptor, and reports whether it succeeded. The calls in this package fail only if the
// connection has ended, which its owner learns anyway.
func control(c syscall.Conn, f func(fd int) error) (ok bool) {
	raw, err := c.SyscallConn()
	return err == nil && raw.Control(func(fd uintptr) { ok = f(int(fd)) == nil }) == nil && ok
}
