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
	"github.com/argon-cluster/argon/internal/host/proc"
)

// Container is a handle to a running or exited container. The container outlives the process that
// created it. A Container is safe for concurrent use.
type Container struct {
	id     string
	pid    int
	dir    string
	runner proc.Runner
	done   <-chan struct{}
}

// ID returns the container's ID.
func (c *Container) ID() string { return c.id }

// PID returns the host PID of the shim. /proc/PID/ns/net is the container's network namespace.
func (c *Container) PID() int { return c.pid }

// Done returns a channel that is closed when the container and all its processes have exited.
func (c *Container) Done() <-chan struct{} { return c.done }

// Exit returns the container's exit status. It is valid once Done is closed.
func (c *Container) Exit() (Exit, error) { return readExit(c.dir, c.runner.Exit(c.id)) }

// Status returns the container's status, blocking until its volumes are available. It returns
// ErrEnded if the container has exited.
func (c *Container) Status(ctx context.Context) (Status, error) {
	s, _, err := c.Health(ctx)
	return s, err
}

// Health is like Status, but also returns why the health check has failed. The reason is empty for
// a container that is healthy or still starting.
func (c *Container) Health(ctx context.Context) (s Status, failure string, err error) {
	a, err := c.call(ctx, request{Op: opState})
	return a.Status, a.HealthFailure, err
}

// Start starts the container's main process. It does nothing if the process has already started.
func (c *Container) Start(ctx context.Context) error {
	_, err := c.call(ctx, request{Op: opStart})
	return err
}

// Grow expands a mounted volume to its new size in bytes. The source argument identifies the volume
// by its Mount's Source.
func (c *Container) Grow(ctx context.Context, source string, bytes int64) error {
	_, err := c.call(ctx, request{Op: opGrow, Volume: source, Bytes: bytes})
	return err
}

// Sync makes the buffered writes to the container's volumes durable.
func (c *Container) Sync(ctx context.Context) error {
	_, err := c.call(ctx, request{Op: opSync})
	return err
}

// Terminate asks the main process to exit, and does not wait for it.
func (c *Container) Terminate(ctx context.Context) error {
	_, err := c.call(ctx, request{Op: opTerminate})
	return err
}

// Stop asks the main process to exit, kills it after the grace period, and waits until all
// processes have exited. The shim completes the stop even if the caller goes away.
func (c *Container) Stop(ctx context.Context, grace time.Duration) error {
	if _, err := c.call(ctx, request{Op: opStop, Grace: grace}); err != nil && !errors.Is(err, ErrEnded) {
		return err
	}
	select {
	case <-c.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for container %s to exit: %w", c.id, ctx.Err())
	}
}

// flushTimeout bounds the wait for a killed container's writes to reach its volumes.
const flushTimeout = 10 * time.Second

// Kill kills the container's processes immediately, in any state, and waits until all have exited.
// Their writes are flushed to the volumes first, unless the volumes do not respond in time.
func (c *Container) Kill(ctx context.Context) error {
	saved, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	_ = c.Stop(saved, 0) // on failure, the shim is killed below along with its children
	return c.runner.Kill(ctx, c.id)
}

// ErrEnded indicates that the container has exited. Exit returns its status.
var ErrEnded = errors.New("container has exited")

// dialInterval is the retry interval while the shim has not yet created its socket.
const dialInterval = 5 * time.Millisecond

// connect connects to the shim, waiting until it listens. The connection is closed when ctx ends, because a container can keep
// its shim from responding. The caller must call disconnect.
func (c *Container) connect(ctx context.Context) (_ link.Conn, disconnect func(), _ error) {
	for {
		l, err := dial(ctx, c.dir)
		if err == nil {
			stop := context.AfterFunc(ctx, func() { _ = l.Close() })
			return l, func() { stop(); _ = l.Close() }, nil
		}
		select {
		case <-c.done:
			return link.Conn{}, nil, c.exitError()
		case <-ctx.Done():
			return link.Conn{}, nil, fmt.Errorf("connect to shim of container %s: %w", c.id, errors.Join(ctx.Err(), err))
		case <-time.After(dialInterval):
		}
	}
}

// startError is an ErrEnded that describes why the container could not run.
type startError string

func (f startError) Error() string        { return string(f) }
func (f startError) Is(target error) bool { return target == ErrEnded }

// exitError returns the error for a container that is known to have exited.
func (c *Container) exitError() error {
	if exit, err := c.Exit(); err == nil && exit.Error != "" {
		return startError(exit.Error)
	}
	return ErrEnded
}

// call sends a request to the shim and waits for the response.
func (c *Container) call(ctx context.Context, r request, files ...*os.File) (response, error) {
	l, disconnect, err := c.connect(ctx)
	if err != nil {
		return response{}, err
	}
	defer disconnect()
	if err := l.Send(r, files...); err != nil {
		return response{}, c.connError(ctx, err)
	}
	return c.receive(ctx, l)
}

// receive waits for a response from the shim.
func (c *Container) receive(ctx context.Context, l link.Conn) (response, error) {
	var a response
	files, err := l.Receive(&a)
	if err != nil {
		return a, c.connError(ctx, err)
	}
	link.CloseAll(files)
	if a.Error != "" {
		return a, errors.New(a.Error)
	}
	return a, nil
}

// connError returns the error for a broken connection to the shim. The usual cause is that the
// container has exited, so connError first waits for the container's exit.
func (c *Container) connError(ctx context.Context, err error) error {
	select {
	case <-c.done:
		return c.exitError()
	case <-ctx.Done():
		return fmt.Errorf("call shim of container %s: %w", c.id, errors.Join(ctx.Err(), err))
	case <-time.After(killTimeout):
		return fmt.Errorf("call shim of container %s: %w", c.id, err)
	}
}

// readExit returns the exit status of the container in dir. A shim that was killed leaves no exit
// file, so the status is then derived from the shim's own exit.
func readExit(dir string, shimExit *proc.Exit) (Exit, error) {
	data, err := os.ReadFile(filepath.Join(dir, exitFile))
	if err == nil {
		var exit Exit
		err = json.Unmarshal(data, &exit)
		return exit, err
	}
	if !errors.Is(err, os.ErrNotExist) || shimExit == nil {
		return Exit{}, fmt.Errorf("read container exit status: %w", err)
	}
	if shimExit.Code == -1 {
		return Exit{Code: 128 + int(unix.SIGKILL), Signal: unix.SignalName(unix.SIGKILL)}, nil
	}
	log, _ := os.ReadFile(filepath.Join(dir, shimLog)) // best effort: the log only adds detail
	lines := bytes.Split(bytes.TrimSpace(log), []byte("\n"))
	return Exit{Code: -1, Error: fmt.Sprintf("shim exited with %s: %s", shimExit.Description, lines[len(lines)-1])}, nil
}
