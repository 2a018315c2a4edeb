package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/proc"
)

// Options configures an Engine.
type Options struct {
	// Runner runs the shims. It must run no other processes.
	Runner proc.Runner
	// Shim is the command line of a process that calls [RunShim], as returned by helpers.Shim.
	// RunShim's own arguments are appended to it.
	Shim []string
	// Setup is the command that calls setup.Run, in the same form as Shim.
	Setup []string
	// Dir returns a container's directory. All such directories share one parent, and must be
	// readable only by root.
	Dir func(id string) string
}

// Engine runs containers on this host. It is safe for concurrent use.
type Engine struct {
	opts Options

	mu sync.Mutex
	// starting holds the IDs whose shims are being started. Two containers with one ID would share
	// a directory.
	starting map[string]bool
}

// New returns an Engine, which can adopt containers that are already running.
func New(o Options) *Engine { return &Engine{opts: o, starting: map[string]bool{}} }

// reserve prevents other callers from starting a container with this ID until end is called.
func (e *Engine) reserve(id string) (end func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.starting[id] {
		return nil, proc.ErrExists
	}
	e.starting[id] = true
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(e.starting, id)
	}, nil
}

// namespaces returns the namespaces that are created for a shim. The shim is the init process of its
// PID namespace, so all its descendants die with it.
func (s *Spec) namespaces() []proc.Namespace {
	if s.HostNetwork {
		return []proc.Namespace{"pid", "mnt", "ipc", "uts"}
	}
	return []proc.Namespace{"pid", "mnt", "net", "ipc", "uts"}
}

// Create creates a container without running its main process. Call Start once the container's
// network is configured.
//
// On error, nothing is left running. The error is shown to users, so it gives the cause without the
// container's ID. Create returns proc.ErrExists if the ID is in use.
func (e *Engine) Create(ctx context.Context, s Spec) (*Container, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	c, err := e.launch(ctx, s)
	if errors.Is(err, proc.ErrExists) {
		return nil, err
	}
	if err == nil {
		_, err = c.Status(ctx)
	}
	if err == ErrEnded { // Compare with ==, not errors.Is, so that a startError that already gives the cause is kept.
		err = errKilledEarly
	}
	if err != nil {
		// It is unknown whether the shim was started, so the container might be running despite the
		// error.
		late, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		return nil, errors.Join(err, e.opts.Runner.Kill(late, s.ID))
	}
	return c, nil
}

// errKilledEarly is returned if the shim died without reporting a cause, usually because of the OOM
// killer.
const errKilledEarly = startError("container was killed before it could start; if this persists, give it more memory")

// killTimeout bounds the wait for an unusable container to exit.
const killTimeout = 10 * time.Second

// launch starts a container's shim.
func (e *Engine) launch(ctx context.Context, s Spec) (*Container, error) {
	end, err := e.reserve(s.ID)
	if err != nil {
		return nil, err
	}
	defer end()
	running, err := e.find(ctx, s.ID)
	if err != nil {
		return nil, err
	}
	if running != nil {
		return nil, proc.ErrExists // leave the directory alone, because the running container uses it
	}
	dir := e.opts.Dir(s.ID)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create container directory: %w", err)
	}
	for _, name := range []string{exitFile, socketFile, shimLog} {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return nil, fmt.Errorf("clean container directory: %w", err)
		}
	}
	s.setDefaults()
	s.Files = withSystemFiles(&s)
	shimProcess := e.opts.Shim
	pid, err := e.opts.Runner.Start(ctx, proc.Process{
		ID: s.ID, Path: shimProcess[0], Args: slices.Concat(shimProcess[1:], []string{dir}, s.networkArgs()),
		Dir: dir, LogPath: filepath.Join(dir, shimLog), Limits: s.cgroupLimits(), Namespaces: s.namespaces(),
	})
	if err != nil {
		return nil, fmt.Errorf("start shim: %w", err)
	}
	c := e.container(proc.Running{ID: s.ID, PID: pid})
	if s.Connect != nil {
		if err := c.connectNetwork(ctx, s.Connect); err != nil {
			return nil, err
		}
	}
	return c, c.sendConfig(ctx, ShimConfig{s, e.opts.Setup})
}

// Find adopts a running container, regardless of which process created it. It returns
// os.ErrNotExist if there is none.
func (e *Engine) Find(ctx context.Context, id string) (*Container, error) {
	c, err := e.find(ctx, id)
	if err == nil && c == nil {
		err = os.ErrNotExist
	}
	if err != nil {
		return nil, fmt.Errorf("container %s: %w", id, err)
	}
	return c, nil
}

func (e *Engine) find(ctx context.Context, id string) (*Container, error) {
	all, err := e.List(ctx)
	for _, c := range all {
		if c.id == id {
			return c, err
		}
	}
	return nil, err
}

// List adopts and returns all running containers.
func (e *Engine) List(ctx context.Context) ([]*Container, error) {
	running, err := e.opts.Runner.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}
	all := make([]*Container, len(running))
	for i, r := range running {
		all[i] = e.container(r)
	}
	return all, nil
}

func (e *Engine) container(r proc.Running) *Container {
	return &Container{
		id: r.ID, pid: r.PID, dir: e.opts.Dir(r.ID), runner: e.opts.Runner, done: e.opts.Runner.Done(r.ID),
	}
}
