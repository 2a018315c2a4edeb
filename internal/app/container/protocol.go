package container

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file defines the protocol between the daemon and the shim. A connection carries one request
// and its responses, and then any opResize requests. Each message is a JSON packet with attached file descriptors.

// op identifies the operation that the daemon requests.
type op string

const (
	// opInit is the first request to a shim. The attached file holds the ShimConfig.
	opInit      op = "order"
	opState     op = "state"
	opStart     op = "start"
	opTerminate op = "end"
	opStop      op = "stop"
	opExec      op = "exec"
	opGrow      op = "grow"
	opSync      op = "sync"
	// opFiles carries new content for the container's files.
	opFiles op = "files"
	// opExecTerminal is like opExec, but gives the command a terminal. opAttach connects to the terminal of the main process.
	opExecTerminal op = "exec-terminal"
	opAttach       op = "attach-pipes"
	// opResize can follow opExecTerminal or opAttach on the same connection. It has no response.
	opResize op = "resize"
)

// request is a message to the shim. The requests opExec, opExecTerminal and opAttach have pipes for stdin, stdout and stderr
// attached.
type request struct {
	Op op `json:"op"`
	// Signal is the signal number.
	Signal int           `json:"signal,omitempty"`
	Grace  time.Duration `json:"grace,omitempty"`
	Exec   *runc.Command `json:"exec,omitempty"`
	Size   Size          `json:"size,omitzero"`
	// Volume is a Mount's Source, and Bytes is its new size.
	Volume string `json:"volume,omitempty"`
	Bytes  int64  `json:"bytes,omitempty"`
}

// response is the reply to a request. An opExec request gets two responses: one when the command
// starts, and one with the command's exit status.
type response struct {
	Error  string `json:"error,omitempty"`
	Status Status `json:"status,omitempty"`
	Exit   *Exit  `json:"exit,omitempty"`
	// HealthFailure is the reason why the health check has failed, or empty.
	HealthFailure string `json:"health_failure,omitempty"`
}

// withShortPath passes its callback a path to dir/name that is short enough for a Unix socket
// address, even if dir is long.
func withShortPath(dir, name string, do func(path string) error) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return do(fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), name))
}

// listen creates the shim's socket in a container's directory.
func listen(dir string) (l *net.UnixListener, err error) {
	if err := os.Remove(filepath.Join(dir, socketFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove stale shim socket: %w", err)
	}
	err = withShortPath(dir, socketFile, func(path string) (err error) {
		l, err = net.ListenUnix("unixpacket", &net.UnixAddr{Name: path, Net: "unixpacket"})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("create shim socket: %w", err)
	}
	l.SetUnlinkOnClose(false)
	return l, nil
}

// dial connects to the shim's socket in a container's directory.
func dial(ctx context.Context, dir string) (l link.Conn, err error) {
	err = withShortPath(dir, socketFile, func(path string) error {
		var d net.Dialer
		conn, err := d.DialContext(ctx, "unixpacket", path)
		if err == nil {
			l.UnixConn = conn.(*net.UnixConn)
		}
		return err
	})
	return l, err
}
