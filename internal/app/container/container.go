package container

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/signals"
)

// Container is one that runs, or has. It goes on without whoever has created it. Safe for
// concurrent use.
type Container struct {
	id     string
	pid    int
	dir    string
	runner proc.Runner
	done   <-chan struct{}
}

// ID names it.
func (c *Container) ID() string { return c.id }

// PID is its keeper's on this host: /proc/PID/ns/net is the container's network.
func (c *Container) PID() int { return c.pid }

// Done is closed when it has ended, with all that ran in it.
func (c *Container) Done() <-chan struct{} { return c.done }

// Exit is how it has ended, once Done is closed.
func (c *Container) Exit() (Exit, error) { return exitIn(c.dir, c.runner.Exit(c.id)) }

// Status is what it does. While its volumes are not there yet, that is waited for. ErrEnded
// when it has.
func (c *Container) Status(ctx context.Context) (Status, error) {
	a, err := c.ask(ctx, request{Op: opState})
	return a.Status, err
}

// Start has its program begin; one that has goes on.
func (c *Container) Start(ctx context.Context) error {
	_, err := c.ask(ctx, request{Op: opStart})
	return err
}

// Signal sends a signal to its program, such as SIGHUP.
func (c *Container) Signal(ctx context.Context, name string) error {
	n, err := signals.Number(name)
	if err == nil {
		_, err = c.ask(ctx, request{Op: opSignal, Signal: int(n)})
	}
	return err
}

// Grow has a volume, by its Mount's Source, be used in all its length: so many bytes now.
func (c *Container) Grow(ctx context.Context, source string, bytes int64) error {
	_, err := c.ask(ctx, request{Op: opGrow, Volume: source, Bytes: bytes})
	return err
}

// Limit changes its limits of processors; those of memory stay. runtime.ErrCannotLimit when
// this host can't.
func (c *Container) Limit(ctx context.Context, l cgroup.Limits) error {
	return c.runner.Limit(ctx, c.id, l)
}

// End asks its program to end, and does not wait until it has.
func (c *Container) End(ctx context.Context) error {
	_, err := c.ask(ctx, request{Op: opEnd})
	return err
}

// Stop asks its program to end, has it killed after the grace time, and returns when all has
// ended. The keeper sees to it, whatever becomes of the caller.
func (c *Container) Stop(ctx context.Context, grace time.Duration) error {
	if _, err := c.ask(ctx, request{Op: opStop, Grace: grace}); err != nil && !errors.Is(err, ErrEnded) {
		return err
	}
	select {
	case <-c.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for the end of container %s: %w", c.id, ctx.Err())
	}
}

// saveTimeout bounds how long it takes until what a killed program wrote is on its volumes.
const saveTimeout = 10 * time.Second

// Kill ends its programs at once, in whatever state it is, and returns when all has ended. What
// they wrote is on its volumes then, unless those don't answer in time.
func (c *Container) Kill(ctx context.Context) error {
	saved, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	_ = c.Stop(saved, 0) // a keeper that can't is ended with all that it has
	return c.runner.Kill(ctx, c.id)
}

// ErrEnded: the container has ended; its Exit says how.
var ErrEnded = errors.New("the container has ended")

// lookEvery is how often a socket is looked for that a keeper is about to make.
const lookEvery = 5 * time.Millisecond

// connect connects to the keeper as soon as that listens.
func (c *Container) connect(ctx context.Context) (link.Conn, error) {
	for {
		l, err := dial(ctx, c.dir)
		if err == nil {
			return l, nil
		}
		select {
		case <-c.done:
			return link.Conn{}, c.ended()
		case <-ctx.Done():
			return link.Conn{}, fmt.Errorf("connecting to the keeper of container %s: %w", c.id, errors.Join(ctx.Err(), err))
		case <-time.After(lookEvery):
		}
	}
}

// failure is an ErrEnded that says why the container could not run.
type failure string

func (f failure) Error() string        { return string(f) }
func (f failure) Is(target error) bool { return target == ErrEnded }

// ended says why it has; the caller knows that it has.
func (c *Container) ended() error {
	if exit, err := c.Exit(); err == nil && exit.Error != "" {
		return failure(exit.Error)
	}
	return ErrEnded
}

// ask has the keeper do something, and waits for its answer.
func (c *Container) ask(ctx context.Context, r request, files ...*os.File) (answer, error) {
	l, err := c.connect(ctx)
	if err != nil {
		return answer{}, err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	if err := l.Send(r, files...); err != nil {
		return answer{}, c.broken(ctx, err)
	}
	a, _, err := c.hear(ctx, l)
	return a, err
}

// hear waits for an answer.
func (c *Container) hear(ctx context.Context, l link.Conn) (answer, []*os.File, error) {
	var a answer
	files, err := l.Receive(&a)
	if err != nil {
		return a, nil, c.broken(ctx, err)
	}
	if a.Error != "" {
		link.CloseAll(files)
		return a, nil, errors.New(a.Error)
	}
	return a, files, nil
}

// broken finds out why a connection has ended: because the container has, as a rule.
func (c *Container) broken(ctx context.Context, err error) error {
	select {
	case <-c.done:
		return c.ended()
	case <-ctx.Done():
		return fmt.Errorf("asking the keeper of container %s: %w", c.id, errors.Join(ctx.Err(), err))
	case <-time.After(killTimeout):
		return fmt.Errorf("asking the keeper of container %s: %w", c.id, err)
	}
}

// exitIn is how the container with this directory has ended. One whose keeper was killed has
// no word of its own about it.
func exitIn(dir string, keeper *proc.Exit) (Exit, error) {
	data, err := os.ReadFile(filepath.Join(dir, exitFile))
	if err == nil {
		var exit Exit
		err = json.Unmarshal(data, &exit)
		return exit, err
	}
	if !errors.Is(err, os.ErrNotExist) || keeper == nil {
		return Exit{}, fmt.Errorf("how the container has ended is not known: %w", err)
	}
	if keeper.Code == -1 {
		return Exit{Code: 128 + int(unix.SIGKILL), Signal: unix.SignalName(unix.SIGKILL)}, nil
	}
	log, _ := os.ReadFile(filepath.Join(dir, keeperLog)) // without it there is less to say
	lines := bytes.Split(bytes.TrimSpace(log), []byte("\n"))
	return Exit{Code: -1, Error: fmt.Sprintf("its keeper ended with %s: %s", keeper.How, lines[len(lines)-1])}, nil
}
