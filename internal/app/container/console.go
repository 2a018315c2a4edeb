package container

import (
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
	// watchers holds the output pipes of attached clients. It is nil once the output has ended.
	watchers map[*os.File]bool
}

// openConsole takes ownership of the main process's terminal and logs its output.
func (o *output) openConsole(terminal *os.File) (*console, error) {
	defer terminal.Close()
	own, err := pollable(terminal)
	if err != nil {
		return nil, err
	}
	s := &console{terminal: own, watchers: map[*os.File]bool{}}
	o.reading.Go(func() {
		o.read(io.TeeReader(own, s), Stdout)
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
	for w := range s.watchers {
		_ = w.SetWriteDeadline(time.Now().Add(watcherTimeout))
		if _, err := w.Write(data); err != nil {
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

// attach sends the main process's terminal to a client.
func (k *shimState) attach(l link.Conn) error {
	s := k.console
	if s == nil {
		return errors.New("cannot attach: container was started without a terminal")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watchers == nil {
		return errors.New("cannot attach: the container's main process has exited")
	}
	outputPipe, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer outputPipe.Close()
	s.watchers[w] = true
	return l.Send(response{Status: k.state()}, s.terminal, outputPipe)
}

// openTerminal returns the main process's terminal, and a pipe with its output from now on.
func (c *Container) openTerminal(ctx context.Context) (terminal, output *os.File, _ error) {
	l, disconnect, err := c.connect(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer disconnect()
	if err := l.Send(request{Op: opAttach}); err != nil {
		return nil, nil, c.connError(ctx, err)
	}
	_, files, err := c.receive(ctx, l)
	if err != nil {
		return nil, nil, err
	}
	if len(files) != 2 {
		link.CloseAll(files)
		return nil, nil, errNoTerminal
	}
	return files[0], files[1], nil
}

// Terminal is a connection to the main process's terminal.
type Terminal struct{ input, output *os.File }

// Attach connects to the main process's terminal. Reads return io.EOF after the process has exited, and after the
// caller has fallen behind for watcherTimeout.
func (c *Container) Attach(ctx context.Context) (*Terminal, error) {
	terminal, output, err := c.openTerminal(ctx)
	if err != nil {
		return nil, err
	}
	defer link.CloseAll([]*os.File{terminal, output})
	t := &Terminal{}
	if t.input, err = pollable(terminal); err != nil {
		return nil, err
	}
	if t.output, err = pollable(output); err != nil {
		return nil, errors.Join(err, t.input.Close())
	}
	return t, nil
}

func (t *Terminal) Read(p []byte) (int, error)  { return t.output.Read(p) }
func (t *Terminal) Write(p []byte) (int, error) { return t.input.Write(p) }

// SetWriteDeadline limits the wait for the process to accept input.
func (t *Terminal) SetWriteDeadline(at time.Time) error { return t.input.SetWriteDeadline(at) }

// Close detaches from the terminal, and unblocks Read and Write.
func (t *Terminal) Close() error { return errors.Join(t.input.Close(), t.output.Close()) }

// attach connects the caller to the main process's terminal until ctx is done or the process exits.
func (c *Container) attach(ctx context.Context, o ExecOptions) (Exit, error) {
	terminal, output, err := c.openTerminal(ctx)
	if err != nil {
		return Exit{}, err
	}
	p := newExecStreams(o)
	defer p.shutdown()
	if err := p.terminal(terminal, output); err != nil {
		return Exit{}, err
	}
	if err := p.drain(ctx); err != nil {
		return Exit{}, err
	}
	select {
	case <-c.done:
		return c.Exit()
	case <-ctx.Done():
		return Exit{}, ctx.Err()
	}
}
