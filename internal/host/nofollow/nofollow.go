// Package nofollow gives a privileged process safe access to files and sockets in a directory that
// a workload can write, such as a machine's runtime directory.
//
// The workload must control only the last element of a path. Use [os.Root] for deeper paths. Each
// function opens that element once without following symlinks, and verifies the open file. From
// then on it uses only the descriptor, so the workload cannot redirect the access by replacing the
// file.
package nofollow

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrUnsafe means that a path is a symlink, a hard link, or a file of an unexpected type.
var ErrUnsafe = errors.New("file is a link or has an unexpected type")

// OpenFile is like [os.OpenFile] for a regular file. It never blocks on a FIFO. The flags must not
// include O_TRUNC, which would take effect before the file is verified.
func OpenFile(path string, flags int, perm fs.FileMode) (*os.File, error) {
	return open(path, flags|unix.O_NONBLOCK, perm, 0)
}

// Dial connects to a Unix stream socket. The path may be longer than a socket address allows.
func Dial(ctx context.Context, path string) (net.Conn, error) {
	socket, err := open(path, unix.O_PATH, 0, fs.ModeSocket)
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", procPath(socket))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", path, err)
	}
	return conn, nil
}

// Listen creates a Unix socket that any process with access to the path may connect to. It replaces an earlier
// socket.
func Listen(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	socket, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := ChmodSocket(path, 0o666); err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return socket, nil
}

// ChmodSocket changes the permissions of a Unix socket.
func ChmodSocket(path string, perm fs.FileMode) error {
	socket, err := open(path, unix.O_PATH, 0, fs.ModeSocket)
	if err != nil {
		return err
	}
	defer socket.Close()
	return os.Chmod(procPath(socket), perm)
}

// Chown changes the owner of a regular file.
func Chown(path string, uid, gid int) error {
	f, err := open(path, unix.O_PATH, 0, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.Chown(procPath(f), uid, gid)
}

// open opens path and verifies that the file has the given type and no other hard links.
func open(path string, flags int, perm, fileType fs.FileMode) (*os.File, error) {
	unsafe := &fs.PathError{Op: "open", Path: path, Err: ErrUnsafe}
	f, err := os.OpenFile(path, flags|unix.O_NOFOLLOW, perm)
	if errors.Is(err, unix.ELOOP) {
		return nil, unsafe
	}
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && (info.Mode().Type() != fileType || info.Sys().(*syscall.Stat_t).Nlink > 1) {
		err = unsafe
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// procPath returns a path that refers to the open file itself.
func procPath(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }
