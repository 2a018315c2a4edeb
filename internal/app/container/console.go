package container

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/app/container/link"
)

// This file handles the main process's terminal. Its output is also logged, and any number of
// clients may attach to it.

// console is the main process's terminal.
type console struct {
	terminal *os.File

	mu sync.Mutex
	// watchers holds the connections of attached clients, by output pipe. It is nil once the output has ended.
	watchers map[*os.File]link.Conn
}

// openConsole takes ownership of the main process's terminal and logs its output.
func (o *output) openConsole(terminal *os.File) (*console, error) {
	defer terminal.Close()
	own, err := pollable(terminal)
	if err != nil {
		return nil, err
	}
	s := &console{terminal: own[0], watchers: map[*os.File]link.Conn{}}
	o.reading.Go(func() {
		o.read(io.TeeReader(own[0], s), Stdout)
		s.shutdown()
	})
	return s, nil
}

// watcherTimeout is how long an attached client may block the main process's output.
const watcherTimeout = time.Second

// Write implements io.Writer by copying output to all attached clients. A client that blocks for
// watcherTimeout is disconnected.
func (s *console) Write(data []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w, l := range s.watchers {
		_ = w.SetWriteDeadline(time.Now().Add(watcherTimeout))
		if _, err := w.Write(data); err != nil {
			// The connection's buffer is empty, so this cannot block. It fails if the client has left.
			_ = l.Send(response{Error: "detached, because the client fell behind the output"})
			delete(s.watchers, w)
			_ = w.Close()
		}
	}
	return len(data), nil
}

// shutdown disconnects all clients after the main process has exited.
func (s *console) shutdown() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := range s.watchers {
		_ = w.Close()
	}
	s.watchers = nil
	_ = s.terminal.Close()
}

// watch sends the output from now on to a duplicate of w, and returns a duplicate of the terminal.
func (s *console) watch(l link.Conn, w *os.File) (terminal *os.File, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watchers == nil {
		return nil, errors.New("cannot attach: the container's main process has exited")
	}
	own, err := pollable(s.terminal, w)
	if err != nil {
		return nil, err
	}
	s.watchers[own[1]] = l
	return own[0], nil
}

// attach connects a client's pipes to the main process's terminal, until the client disconnects or the process exits.
func (k *shimState) attach(l link.Conn, files []*os.File) error {
	if k.console == nil {
		return errors.New("cannot attach: container was started without a terminal")
	}
	daemon, err := takePipes(files)
	if err != nil {
		return err
	}
	terminal, err := k.console.watch(l, daemon[1])
	if err != nil {
		link.CloseAll(daemon)
		return err
	}
	link.CloseAll(daemon[1:])
	typed := make(chan struct{})
	go func() {
		defer close(typed)
		copyPlainly(terminal, daemon[0])
	}()
	if l.Send(response{}) == nil {
		applySizes(l, terminal)
	}
	select { // The client's last input may still be in the pipe.
	case <-typed:
	case <-k.exited:
	case <-time.After(watcherTimeout):
	}
	link.CloseAll([]*os.File{terminal, daemon[0]})
	<-typed
	return nil
}

// Terminal is a connection to the main process's terminal.
type Terminal struct{ session *session }

// Attach connects to the main process's terminal. ctx bounds only the connecting. Reads return io.EOF after the process has
// exited, and after the caller has fallen behind for watcherTimeout.
func (c *Container) Attach(ctx context.Context) (*Terminal, error) {
	attached, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, cancel)()
	s, err := c.openSession(attached, request{Op: opAttach})
	if err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	return &Terminal{s}, nil
}

func (t *Terminal) Read(p []byte) (int, error)  { return t.session.pipes[1].Read(p) }
func (t *Terminal) Write(p []byte) (int, error) { return t.session.pipes[0].Write(p) }

// SetWriteDeadline limits the wait for the process to accept input.
func (t *Terminal) SetWriteDeadline(at time.Time) error {
	return t.session.pipes[0].SetWriteDeadline(at)
}

// Close detaches from the terminal, and unblocks Read and Write.
func (t *Terminal) Close() error {
	t.session.close()
	return nil
}
