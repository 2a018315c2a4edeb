package export

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// withQCOW2 creates an image in a file, and passes its content to fill. Writing through qemu-nbd
// avoids an intermediate raw image. QEMU never interprets the guest's data, so it needs no sandbox.
func withQCOW2(ctx context.Context, file *os.File, size int64, fill func(io.WriterAt) error) error {
	create := exec.CommandContext(ctx, "qemu-img", "create", "-q", "-f", "qcow2", "/dev/fd/3", strconv.FormatInt(size, 10))
	create.ExtraFiles = []*os.File{file}
	if out, err := create.CombinedOutput(); errors.Is(err, exec.ErrNotFound) {
		return errors.New("qemu-img not found: install qemu-utils, or export a raw image")
	} else if err != nil {
		return fmt.Errorf("qemu-img: %w: %s", err, bytes.TrimSpace(out))
	}
	dir, err := os.MkdirTemp("/tmp", "argon-export-") // TMPDIR may be too long for a socket.
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	socket, log := filepath.Join(dir, "nbd"), &bytes.Buffer{}
	server, err := startServer(ctx, file, socket, log)
	if err != nil {
		return fmt.Errorf("start qemu-nbd: %w", err)
	}
	c, err := nbdclient.Dial(ctx, socket, nbdclient.Options{})
	if err != nil {
		_, _ = server.Process.Kill(), server.Wait()
		return fmt.Errorf("connect to qemu-nbd: %w: %s", err, bytes.TrimSpace(log.Bytes()))
	}
	err = cmp.Or(fill(c), c.Flush(), c.Close(), server.Wait())
	if errno := nbdclient.Errno(err); errno != 0 {
		return fmt.Errorf("write qcow2 image: %w", syscall.Errno(errno))
	}
	return err
}

// startServer starts a qemu-nbd that exits after one connection. With socket activation, the caller
// can connect at once.
func startServer(ctx context.Context, file *os.File, socket string, log io.Writer) (*exec.Cmd, error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false)
	defer l.Close()
	listener, err := l.File()
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c",
		"export LISTEN_PID=$$ LISTEN_FDS=1; exec qemu-nbd --format=qcow2 --cache=writeback /dev/fd/4")
	cmd.ExtraFiles, cmd.Stderr = []*os.File{listener, file}, log
	return cmd, cmd.Start()
}
