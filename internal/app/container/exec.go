package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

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
	if len(o.Args) == 0 {
		return c.attach(ctx, o)
	}
	l, disconnect, err := c.connect(ctx)
	if err != nil {
		return Exit{}, err
	}
	defer disconnect()
	p := newExecStreams(o)
	defer p.shutdown()
	if o.Terminal == nil {
		if err := p.pipes(); err != nil {
			return Exit{}, err
		}
	}
	e := runc.Command{Args: o.Args, Env: o.Env, WorkDir: o.WorkDir, User: o.User, Terminal: o.Terminal != nil}
	err = l.Send(request{Op: opExec, Exec: &e}, p.theirs...)
	link.CloseAll(p.theirs)
	if err != nil {
		return Exit{}, c.connError(ctx, err)
	}
	_, files, err := c.receive(ctx, l)
	if err != nil {
		return Exit{}, err
	}
	if o.Terminal != nil {
		if len(files) != 1 {
			link.CloseAll(files)
			return Exit{}, errNoTerminal
		}
		if err := p.terminal(files[0], files[0]); err != nil {
			return Exit{}, err
		}
	}
	a, _, err := c.receive(ctx, l)
	if err != nil {
		return Exit{}, err
	}
	if a.Exit == nil {
		return Exit{}, fmt.Errorf("container %s: command exited without an exit status", c.id)
	}
	return *a.Exit, p.drain(ctx)
}

// execStreams connects a command's standard streams to those of the caller.
type execStreams struct {
	opts ExecOptions
	// The "ours" field holds this process's ends of the pipes, or the terminal if the command has
	// one. The "theirs" field holds the command's ends of the pipes.
	ours, theirs []*os.File
	outputs      sync.WaitGroup
	helpers      sync.WaitGroup
	stop         chan struct{}
}

func newExecStreams(o ExecOptions) *execStreams {
	return &execStreams{opts: o, stop: make(chan struct{})}
}

// pipes creates a pipe for each standard stream.
func (p *execStreams) pipes() error {
	theirs, in, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("create stdin pipe: %w", err)
	}
	p.theirs, p.ours = append(p.theirs, theirs), append(p.ours, in)
	p.helpers.Go(func() {
		p.copyInput(in)
		_ = in.Close() // signals EOF to the command
	})
	for _, to := range []io.Writer{p.opts.Stdout, p.opts.Stderr} {
		out, theirs, err := os.Pipe()
		if err != nil {
			return fmt.Errorf("create output pipe: %w", err)
		}
		p.theirs, p.ours = append(p.theirs, theirs), append(p.ours, out)
		p.outputs.Go(func() { copyOutput(out, to) })
	}
	return nil
}

// relay is like pipes, for the shim. It copies from and to the daemon's pipes, and closes them. The daemon must share no pipe with
// a container, which could keep the pipe locked with splice(2). Not even SIGKILL would then end the daemon.
func (p *execStreams) relay(daemons []*os.File) error {
	defer link.CloseAll(daemons)
	if len(daemons) != link.MaxFiles {
		return io.ErrUnexpectedEOF
	}
	for _, f := range daemons {
		own, err := pollable(f)
		if err != nil {
			return err
		}
		p.ours = append(p.ours, own)
	}
	// The wrappers keep io.Copy from using a system call that locks both pipes.
	p.opts.Stdin = struct{ io.ReadCloser }{p.ours[0]}
	p.opts.Stdout, p.opts.Stderr = struct{ io.Writer }{p.ours[1]}, struct{ io.Writer }{p.ours[2]}
	return p.pipes()
}

func (p *execStreams) copyInput(in *os.File) {
	if p.opts.Stdin != nil {
		_, _ = io.Copy(in, p.opts.Stdin) // the command need not read all its input
	}
}

// copyOutput copies a command's output to a writer. Output that cannot be written is discarded, so
// that the command does not block.
func copyOutput(from *os.File, to io.Writer) {
	if to != nil {
		_, _ = io.Copy(to, from)
	}
	_, _ = io.Copy(io.Discard, from)
}

// errNoTerminal indicates that the shim did not send the requested terminal.
var errNoTerminal = errors.New("no terminal was allocated for the process")

// terminal connects the caller's streams to a terminal. Input and window size changes are written
// to the first file, and output is read from the second.
func (p *execStreams) terminal(terminal, outputFile *os.File) error {
	defer link.CloseAll([]*os.File{terminal, outputFile})
	in, err := pollable(terminal)
	if err != nil {
		return err
	}
	p.ours = append(p.ours, in)
	out, err := pollable(outputFile)
	if err != nil {
		return err
	}
	p.ours = append(p.ours, out)
	p.helpers.Go(func() { p.copyInput(in) })
	p.outputs.Go(func() { copyOutput(out, p.opts.Stdout) })
	p.helpers.Go(func() { p.resize(in) })
	return nil
}

// pollable returns a non-blocking duplicate of f, on which Close interrupts Read.
func pollable(f *os.File) (*os.File, error) {
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err == nil {
		err = unix.SetNonblock(fd, true)
	}
	if err != nil {
		return nil, fmt.Errorf("dup file descriptor: %w", err)
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}

// resize forwards window size changes to the terminal.
func (p *execStreams) resize(t *os.File) {
	raw, err := t.SyscallConn()
	if err != nil {
		return
	}
	for {
		select {
		case <-p.stop:
			return
		case size, more := <-p.opts.Terminal:
			if !more {
				return
			}
			_ = raw.Control(func(fd uintptr) {
				_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: size.Columns, Row: size.Rows})
			})
		}
	}
}

// drain waits until all output has been delivered, including that of processes that the command
// left running.
func (p *execStreams) drain(ctx context.Context) error {
	all := make(chan struct{})
	p.helpers.Go(func() {
		p.outputs.Wait()
		close(all)
	})
	select {
	case <-all:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for command output: %w", ctx.Err())
	}
}

// shutdown closes all files and waits for the copying goroutines.
func (p *execStreams) shutdown() {
	close(p.stop)
	if p.opts.Stdin != nil {
		_ = p.opts.Stdin.Close()
	}
	link.CloseAll(p.ours)
	link.CloseAll(p.theirs)
	p.helpers.Wait()
	p.outputs.Wait()
}
