package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// ExecOptions configures a command that is executed in a running container.
type ExecOptions struct {
	// Args is the command to run. If it is empty, Exec attaches to the main process, which must
	// have a terminal.
	Args []string
	// Env is added to the container's environment.
	Env []string
	// WorkDir and User default to those of the container.
	WorkDir, User string
	// Stdin is closed when the command exits. Closing it must unblock Read. Nil means no input.
	Stdin io.ReadCloser
	// Stdout and Stderr receive the command's output. Nil discards it.
	Stdout, Stderr io.Writer
	// Terminal, if not nil, allocates a terminal for the command. All output of the terminal goes
	// to Stdout. The channel delivers the window size on each change.
	Terminal <-chan Size
}

// Size is a terminal window size, in characters.
type Size struct{ Columns, Rows uint16 }

// Exec runs a command in the container and returns its exit status once all its output has been
// delivered. When ctx is done, the command is killed and the main process keeps running.
func (c *Container) Exec(ctx context.Context, o ExecOptions) (Exit, error) {
	s, err := c.openSession(ctx, o.request())
	if err != nil {
		return Exit{}, err
	}
	var resizing sync.WaitGroup
	defer resizing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	copying := copyStreams(s.pipes, o.Stdin, o.Stdout, o.Stderr)
	defer copying.stop()
	defer s.close()
	resizing.Go(func() { s.sendSizes(ctx, o.Terminal) })
	if len(o.Args) == 0 {
		return c.awaitAttached(ctx, s.link, copying)
	}
	a, err := c.receive(ctx, s.link)
	if err != nil {
		return Exit{}, err
	}
	if a.Exit == nil {
		return Exit{}, fmt.Errorf("container %s: command exited without an exit status", c.id)
	}
	return *a.Exit, copying.drain(ctx)
}

func (o ExecOptions) request() request {
	e := &runc.Command{Args: o.Args, Env: o.Env, WorkDir: o.WorkDir, User: o.User, Terminal: o.Terminal != nil}
	switch {
	case len(o.Args) == 0:
		return request{Op: opAttach}
	case e.Terminal:
		select {
		case size := <-o.Terminal: // A later request would arrive after the command has started.
			e.Window = &specs.Box{Width: uint(size.Columns), Height: uint(size.Rows)}
		default:
		}
		return request{Op: opExecTerminal, Exec: e}
	}
	return request{Op: opExec, Exec: e}
}

// awaitAttached waits until the main process has exited, and its output has been delivered. It fails if output was lost.
func (c *Container) awaitAttached(ctx context.Context, l link.Conn, copying *streamCopy) (Exit, error) {
	if err := copying.drain(ctx); err != nil {
		return Exit{}, err
	}
	var detached response
	if _, err := l.Receive(&detached); err == nil { // Otherwise the shim only closes the connection.
		return Exit{}, errors.New(detached.Error)
	}
	select {
	case <-c.done:
		return c.Exit()
	case <-ctx.Done():
		return Exit{}, ctx.Err()
	}
}

// session is the daemon's connection to a command, or to the main process's terminal.
type session struct {
	link       link.Conn
	disconnect func()
	// pipes holds the daemon's ends of the pipes for stdin, stdout and stderr.
	pipes []*os.File
}

// openSession sends a request that has pipes attached, and waits for the first response. The session is disconnected when ctx
// ends. The caller must call close.
func (c *Container) openSession(ctx context.Context, r request) (_ *session, err error) {
	s := &session{}
	if s.link, s.disconnect, err = c.connect(ctx); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			s.close()
		}
	}()
	var theirs []*os.File
	if s.pipes, theirs, err = newPipes(); err != nil {
		return nil, err
	}
	defer link.CloseAll(theirs)
	if err := s.link.Send(r, theirs...); err != nil {
		return nil, c.connError(ctx, err)
	}
	if _, err := c.receive(ctx, s.link); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *session) close() {
	s.disconnect()
	link.CloseAll(s.pipes)
}

// sendSizes forwards changes of the window size until ctx ends.
func (s *session) sendSizes(ctx context.Context, sizes <-chan Size) {
	for {
		select {
		case <-ctx.Done():
			return
		case size, more := <-sizes:
			if !more || s.link.Send(request{Op: opResize, Size: size}) != nil {
				return
			}
		}
	}
}
