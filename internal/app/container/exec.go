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

// ExecOptions are what a program is run with in a container that runs.
type ExecOptions struct {
	// Args are what is run. None: nothing is, and the container's own program is talked to, if it
	// has a terminal.
	Args []string
	// Env is added to the container's.
	Env []string
	// WorkDir and User are the container's if they are empty.
	WorkDir, User string
	// Stdin is closed when the program has ended, which must end a Read. Nil: nothing.
	Stdin io.ReadCloser
	// Stdout and Stderr get what it prints; nil: nobody does.
	Stdout, Stderr io.Writer
	// Terminal gives it one, whose output is all Stdout's. It says how large the window is,
	// each time that changes.
	Terminal <-chan Size
}

// Size is a window's, in characters.
type Size struct{ Columns, Rows uint16 }

// Exec runs a program in the container beside its own and returns its exit, when it has one
// and all that it printed was handed over. It is killed when ctx ends; the container's own goes on.
func (c *Container) Exec(ctx context.Context, o ExecOptions) (Exit, error) {
	if len(o.Args) == 0 {
		return c.attach(ctx, o)
	}
	l, err := c.connect(ctx)
	if err != nil {
		return Exit{}, err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	p := newPlumbing(o)
	defer p.end()
	if o.Terminal == nil {
		if err := p.pipes(); err != nil {
			return Exit{}, err
		}
	}
	e := runc.App{Args: o.Args, Env: o.Env, WorkDir: o.WorkDir, User: o.User, Terminal: o.Terminal != nil}
	err = l.Send(request{Op: opExec, Exec: &e}, p.theirs...)
	link.CloseAll(p.theirs)
	if err != nil {
		return Exit{}, c.broken(ctx, err)
	}
	_, files, err := c.hear(ctx, l)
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
	a, _, err := c.hear(ctx, l)
	if err != nil {
		return Exit{}, err
	}
	if a.Exit == nil {
		return Exit{}, fmt.Errorf("container %s: a program has ended without saying how", c.id)
	}
	return *a.Exit, p.drain(ctx)
}

// plumbing leads a program's streams to those of who has it run.
type plumbing struct {
	opts ExecOptions
	// ours are our ends of pipes, or the terminal; theirs are the program's.
	ours, theirs []*os.File
	outputs      sync.WaitGroup
	rest         sync.WaitGroup
	stop         chan struct{}
}

func newPlumbing(o ExecOptions) *plumbing { return &plumbing{opts: o, stop: make(chan struct{})} }

// pipes makes one for each stream.
func (p *plumbing) pipes() error {
	theirs, in, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("making a program's input: %w", err)
	}
	p.theirs, p.ours = append(p.theirs, theirs), append(p.ours, in)
	p.rest.Go(func() {
		p.feed(in)
		_ = in.Close() // which tells the program that there is no more
	})
	for _, to := range []io.Writer{p.opts.Stdout, p.opts.Stderr} {
		out, theirs, err := os.Pipe()
		if err != nil {
			return fmt.Errorf("making a program's output: %w", err)
		}
		p.theirs, p.ours = append(p.theirs, theirs), append(p.ours, out)
		p.outputs.Go(func() { take(out, to) })
	}
	return nil
}

func (p *plumbing) feed(in *os.File) {
	if p.opts.Stdin != nil {
		_, _ = io.Copy(in, p.opts.Stdin) // a program need not read it all
	}
}

// take hands over what is printed; what nobody can take is lost, and does not hold up the
// program.
func take(from *os.File, to io.Writer) {
	if to != nil {
		_, _ = io.Copy(to, from)
	}
	_, _ = io.Copy(io.Discard, from)
}

// errNoTerminal: a program should have got one, and its keeper has sent none.
var errNoTerminal = errors.New("the program has got no terminal")

// terminal takes up the one that the program has, and where to read what it prints.
func (p *plumbing) terminal(terminal, prints *os.File) error {
	defer link.CloseAll([]*os.File{terminal, prints})
	in, err := pollable(terminal)
	if err != nil {
		return err
	}
	p.ours = append(p.ours, in)
	out, err := pollable(prints)
	if err != nil {
		return err
	}
	p.ours = append(p.ours, out)
	p.rest.Go(func() { p.feed(in) })
	p.outputs.Go(func() { take(out, p.opts.Stdout) })
	p.rest.Go(func() { p.resize(in) })
	return nil
}

// pollable is the same file, for which closing it ends a Read.
func pollable(f *os.File) (*os.File, error) {
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err == nil {
		err = unix.SetNonblock(fd, true)
	}
	if err != nil {
		return nil, fmt.Errorf("taking up the program's terminal: %w", err)
	}
	return os.NewFile(uintptr(fd), "terminal"), nil
}

// resize tells the program how large its window is.
func (p *plumbing) resize(t *os.File) {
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

// drain waits until all that was printed is handed over. What the program has left running
// may print, too.
func (p *plumbing) drain(ctx context.Context) error {
	all := make(chan struct{})
	p.rest.Go(func() {
		p.outputs.Wait()
		close(all)
	})
	select {
	case <-all:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for a program's output: %w", ctx.Err())
	}
}

// end closes all, and waits for who reads and writes.
func (p *plumbing) end() {
	close(p.stop)
	if p.opts.Stdin != nil {
		_ = p.opts.Stdin.Close()
	}
	link.CloseAll(p.ours)
	link.CloseAll(p.theirs)
	p.rest.Wait()
	p.outputs.Wait()
}
