// Package nonblock reads and writes sockets with minimal involvement of the Go scheduler.
//
// It contains only the system calls, and no protocols. It must not be used for files, whose system
// calls block on the disk.
package nonblock

import (
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxVec is the maximum number of buffers in one system call (IOV_MAX).
const maxVec = 1024

// Conn is a TCP or Unix socket that uses raw system calls. Before an ordinary system call, the Go
// runtime prepares for the call to block, and wakes the sysmon thread if the process was idle. For
// a request that takes microseconds, that preparation costs more than the call itself. Conn can
// skip it because sockets are always non-blocking.
//
// At most one goroutine may read and one may write at a time.
type Conn struct {
	net.Conn
	raw syscall.RawConn
	in  transfer
	out transfer
}

// transfer holds the arguments and result of a system call.
type transfer struct {
	call   func(fd uintptr) bool // created once to avoid allocating a closure per call
	vec    []unix.Iovec
	noWait bool // do not wait for the socket to become ready
	n      int
	err    syscall.Errno
}

// New wraps the socket nc in a Conn that takes ownership of it. If nc is not a socket, New returns
// it unchanged.
func New(nc net.Conn) net.Conn {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return nc
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return nc
	}
	c := &Conn{Conn: nc, raw: raw}
	c.in.call = func(fd uintptr) bool { return c.in.do(unix.SYS_READV, fd) }
	c.out.call = func(fd uintptr) bool { return c.out.do(unix.SYS_WRITEV, fd) }
	return c
}

// SyscallConn implements syscall.Conn.
func (c *Conn) SyscallConn() (syscall.RawConn, error) { return c.raw, nil }

// do makes the system call. It returns false if the call should be retried once the socket is
// ready.
func (t *transfer) do(call, fd uintptr) bool {
	for {
		n, _, err := unix.RawSyscall(call, fd, uintptr(unsafe.Pointer(&t.vec[0])), uintptr(min(len(t.vec), maxVec)))
		if err == unix.EINTR {
			continue
		}
		t.n, t.err = int(n), err
		if err != 0 {
			t.n = 0
		}
		return err != unix.EAGAIN || t.noWait
	}
}

// Read blocks until at least one byte is available and reads it into p.
func (c *Conn) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	t := &c.in
	t.vec = append(t.vec[:0], vec(p))
	err := c.raw.Read(t.call)
	clear(t.vec) // Do not keep p alive.
	switch {
	case err != nil:
		return 0, err
	case t.err != 0:
		return 0, os.NewSyscallError("read", t.err)
	case t.n == 0:
		return 0, io.EOF
	}
	return t.n, nil
}

// Write writes all of p.
func (c *Conn) Write(p []byte) (int, error) {
	n, err := c.WriteAll(net.Buffers{p})
	return int(n), err
}

// WriteAll writes all buffers, in a single system call if the socket has enough space. It does not
// modify the buffers.
func (c *Conn) WriteAll(bufs net.Buffers) (int64, error) { return c.write(bufs, false) }

// TryWrite writes as much of the buffers as the socket accepts without blocking.
func (c *Conn) TryWrite(bufs net.Buffers) (int64, error) { return c.write(bufs, true) }

func (c *Conn) write(bufs net.Buffers, now bool) (int64, error) {
	t := &c.out
	t.noWait = now
	t.vec = t.vec[:0]
	for _, p := range bufs {
		if len(p) > 0 {
			t.vec = append(t.vec, vec(p))
		}
	}
	all := t.vec
	defer clear(all)
	var done int64
	for len(t.vec) > 0 {
		if err := c.raw.Write(t.call); err != nil {
			return done, err
		}
		if t.err == unix.EAGAIN {
			break
		}
		if t.err != 0 {
			return done, os.NewSyscallError("write", t.err)
		}
		done += int64(t.n)
		t.advance()
	}
	t.vec = all
	return done, nil
}

// advance removes the written bytes from t.vec.
func (t *transfer) advance() {
	n := uint64(t.n)
	for len(t.vec) > 0 && n >= t.vec[0].Len {
		n -= t.vec[0].Len
		t.vec = t.vec[1:]
	}
	if n > 0 {
		t.vec[0].Base = (*byte)(unsafe.Add(unsafe.Pointer(t.vec[0].Base), n))
		t.vec[0].Len -= n
	}
}

func vec(p []byte) unix.Iovec { return unix.Iovec{Base: &p[0], Len: uint64(len(p))} }
