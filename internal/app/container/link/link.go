// Package link is the transport between the processes that manage a container. It sends JSON
// packets over a unix socket, with attached file descriptors.
//
// The messages themselves are defined in package container.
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
	// maxMessage is the maximum size of a message, in bytes. A command's arguments are the largest
	// part.
	maxMessage = 192 << 10
	// MaxFiles is the maximum number of files attached to a message.
	MaxFiles = 3
)

// Conn is one end of a SOCK_SEQPACKET connection.
type Conn struct{ *net.UnixConn }

// Pair creates a connection to a child process that is about to start. It returns the caller's end
// and a file for the child's end. The caller passes the file to the child and then closes it.
func Pair() (ours Conn, theirs *os.File, err error) {
	ours.UnixConn, theirs, err = fdpass.Pair(unix.SOCK_SEQPACKET)
	return ours, theirs, err
}

// Inherited returns the connection that this process inherited as fd.
func Inherited(fd uintptr) (Conn, error) {
	c, err := fdpass.Conn(os.NewFile(fd, "inherited connection"))
	return Conn{c}, err
}

// File returns an in-memory file with a JSON payload that is secret or too large for a message. The
// caller must close it.
func File(payload any) (*os.File, error) {
	data, err := json.Marshal(payload)
	if err != nil {
		return nil, err
	}
	fd, err := unix.MemfdCreate("message", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create payload file: %w", err)
	}
	f := os.NewFile(uintptr(fd), "message")
	if _, err := f.Write(data); err != nil {
		return nil, errors.Join(fmt.Errorf("write payload file: %w", err), f.Close())
	}
	return f, nil
}

// Read decodes a payload written by File.
func Read(f *os.File, payload any) error {
	return json.NewDecoder(io.NewSectionReader(f, 0, 1<<40)).Decode(payload)
}

// Send sends a message with attached files. The end of an os.Pipe arrives in blocking mode, as the programs in a container expect.
// Other files keep their mode, because they share it with every process that has them open.
func (l Conn) Send(v any, files ...*os.File) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(data) > maxMessage {
		return fmt.Errorf("arguments and environment are too large: %d bytes (limit %d)", len(data), maxMessage)
	}
	fds := make([]int, len(files))
	for i, f := range files {
		fds[i] = int(f.Fd()) // Fd undoes the non-blocking mode only if package os has set it.
	}
	_, err = fdpass.Send(l.UnixConn, data, fds...)
	return err
}

// Receive waits for a message. The caller must close the returned files. Receive returns io.EOF if
// the peer has closed the connection.
func (l Conn) Receive(v any) ([]*os.File, error) {
	size, err := l.peekSize()
	if err != nil {
		return nil, err
	}
	data := make([]byte, min(size, maxMessage))
	m, err := fdpass.Receive(l.UnixConn, data, MaxFiles)
	switch {
	case err != nil:
	case m.Truncated:
		err = errors.New("message between container helper processes is too long")
	default:
		err = json.Unmarshal(data[:m.N], v)
	}
	if err != nil {
		CloseAll(m.Files)
		return nil, err
	}
	return m.Files, nil
}

// peekSize waits for a message and returns its size. Most messages are tiny, and buffers of the
// maximum size would dominate a shim's memory use.
func (l Conn) peekSize() (bytes int, err error) {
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

// CloseAll closes the files and ignores errors.
func CloseAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}
