// Package link is how the processes of a container talk: by packets of JSON on a socket, with open
// files beside them, so that what a program reads and writes goes past them.
//
// What lives here: sending and receiving. What must not: what is said (container/).
package link

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/fdpass"
)

const (
	// maxMessage bounds a message, in bytes: the arguments of a program are its longest part.
	maxMessage = 192 << 10
	// MaxFiles bounds the files beside it.
	MaxFiles = 3
)

// Conn is one end of a connection that keeps packets apart (SOCK_SEQPACKET).
type Conn struct{ *net.UnixConn }

// Pair makes a connection to a program that is about to be started. Its end is theirs, to be closed
// here once it has it.
func Pair() (ours Conn, theirs *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return ours, nil, fmt.Errorf("making a connection: %w", err)
	}
	theirs = os.NewFile(uintptr(fds[1]), "link")
	if ours, err = Inherited(uintptr(fds[0])); err != nil {
		return ours, nil, errors.Join(err, theirs.Close())
	}
	return ours, theirs, nil
}

// Inherited is the connection that this program was started with, as this file.
func Inherited(fd uintptr) (Conn, error) {
	f := os.NewFile(fd, "link")
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		return Conn{}, fmt.Errorf("taking up a connection: %w", err)
	}
	return Conn{c.(*net.UnixConn)}, nil
}

// File is a file in memory with what is too long for a message, or secret. The caller closes it.
func File(what any) (*os.File, error) {
	data, err := json.Marshal(what)
	if err != nil {
		return nil, err
	}
	fd, err := unix.MemfdCreate("message", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("writing a message: %w", err)
	}
	f := os.NewFile(uintptr(fd), "message")
	if _, err := f.Write(data); err != nil {
		return nil, errors.Join(fmt.Errorf("writing a message: %w", err), f.Close())
	}
	return f, nil
}

// Read reads what File has written.
func Read(f *os.File, what any) error {
	return json.NewDecoder(io.NewSectionReader(f, 0, 1<<40)).Decode(what)
}

// Send sends a message, with files beside it.
func (l Conn) Send(v any, files ...*os.File) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(data) > maxMessage {
		return fmt.Errorf("%d bytes are too many: arguments and environment may have %d", len(data), maxMessage)
	}
	fds := make([]int, len(files))
	for i, f := range files {
		fds[i] = int(f.Fd())
		// Programs expect to wait when they read and write.
		if err := unix.SetNonblock(fds[i], false); err != nil {
			return err
		}
	}
	_, err = fdpass.Send(l.UnixConn, data, fds...)
	return err
}

// Receive waits for a message. The files are the caller's to close. io.EOF: the other end
// is gone.
func (l Conn) Receive(v any) ([]*os.File, error) {
	size, err := l.next()
	if err != nil {
		return nil, err
	}
	data := make([]byte, min(size, maxMessage))
	m, err := fdpass.Receive(l.UnixConn, data, MaxFiles)
	switch {
	case err != nil:
	case m.Truncated:
		err = errors.New("a message is too long")
	default:
		err = json.Unmarshal(data[:m.N], v)
	}
	if err != nil {
		CloseAll(m.Files)
		return nil, err
	}
	return m.Files, nil
}

// next waits for a message and returns how long it is. Most have a few bytes, and a keeper whose
// buffers had room for the longest would take far more memory with them than with all else.
func (l Conn) next() (bytes int, err error) {
	raw, err := l.SyscallConn()
	if err != nil {
		return 0, err
	}
	ended := raw.Read(func(fd uintptr) bool {
		bytes, _, err = unix.Recvfrom(int(fd), nil, unix.MSG_PEEK|unix.MSG_TRUNC)
		return !errors.Is(err, unix.EAGAIN)
	})
	if err = cmp.Or(ended, err); err == nil && bytes == 0 {
		err = io.EOF
	}
	return bytes, err
}

// CloseAll closes files that were received, or given.
func CloseAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}
