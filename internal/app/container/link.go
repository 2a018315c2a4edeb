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

// This file: how daemon and keeper talk. A connection has one request and what follows from
// it. Each message is a packet of JSON, with open files beside it: what a program reads and
// writes goes past the keeper.

// op is what the daemon asks for.
type op string

const (
	// opOrder is the first that a keeper gets; the file beside it is its order.
	opOrder  op = "order"
	opState  op = "state"
	opStart  op = "start"
	opSignal op = "signal"
	opEnd    op = "end"
	opStop   op = "stop"
	opExec   op = "exec"
	opGrow   op = "grow"
	// opFiles comes with what the container's files are to say.
	opFiles op = "files"
	// opAttach has two files for an answer: the program's terminal, and a pipe with what it
	// prints there.
	opAttach op = "attach"
)

// request is what the daemon sends first. The files of opExec are the program's input,
// output and errors; with a terminal there are none, and the answer brings it.
type request struct {
	Op op `json:"op"`
	// Signal is its number.
	Signal int           `json:"signal,omitempty"`
	Grace  time.Duration `json:"grace,omitempty"`
	Exec   *runc.App     `json:"exec,omitempty"`
	// Volume is a Mount's Source, which has so many Bytes now.
	Volume string `json:"volume,omitempty"`
	Bytes  int64  `json:"bytes,omitempty"`
}

// answer is one to a request. opExec has two: that it runs, and its exit.
type answer struct {
	Error  string `json:"error,omitempty"`
	Status Status `json:"status,omitempty"`
	Exit   *Exit  `json:"exit,omitempty"`
}

// inDir calls do with a path to a file in a directory that is short enough for a socket,
// whatever the directory's is.
func inDir(dir, name string, do func(path string) error) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return do(fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), name))
}

// listen makes the socket of the container with this directory.
func listen(dir string) (l *net.UnixListener, err error) {
	if err := os.Remove(filepath.Join(dir, socketFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("making the keeper's socket: %w", err)
	}
	err = inDir(dir, socketFile, func(path string) (err error) {
		l, err = net.ListenUnix("unixpacket", &net.UnixAddr{Name: path, Net: "unixpacket"})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("making the keeper's socket: %w", err)
	}
	l.SetUnlinkOnClose(false)
	return l, nil
}

// dial connects to the keeper of the container with this directory.
func dial(ctx context.Context, dir string) (l link.Conn, err error) {
	err = inDir(dir, socketFile, func(path string) error {
		var d net.Dialer
		conn, err := d.DialContext(ctx, "unixpacket", path)
		if err == nil {
			l.UnixConn = conn.(*net.UnixConn)
		}
		return err
	})
	return l, err
}
