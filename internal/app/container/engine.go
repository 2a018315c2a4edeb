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

// Options are what an Engine needs.
type Options struct {
	// Runner runs the keepers, and nothing else.
	Runner proc.Runner
	// Shim is the program that calls [Keep], and its arguments before that one's: what
	// programs.Commands returns.
	Shim []string
	// Setup is the program that calls maker.Run, likewise.
	Setup []string
	// Dir is the directory of a container, below one that all share. Only root may read it.
	Dir func(id string) string
}

// Engine runs containers on this host. Safe for concurrent use.
type Engine struct {
	opts Options

	mu sync.Mutex
	// begun are those whose keepers are being started: two of an ID would share a directory.
	begun map[string]bool
}

// New makes an Engine. It finds the containers that run.
func New(o Options) *Engine { return &Engine{opts: o, begun: map[string]bool{}} }

// begin makes sure that nobody else starts a container of this ID until end is called.
func (e *Engine) begin(id string) (end func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.begun[id] {
		return nil, proc.ErrExists
	}
	e.begun[id] = true
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(e.begun, id)
	}, nil
}

// namespaces are those that a keeper has for itself. It is the first process of its own:
// with it all that it has started ends.
var namespaces = []proc.Namespace{"pid", "mnt", "net", "ipc", "uts"}

// Create makes a container, up to its program's first instruction: Start follows, once its
// network is there. Nothing is left on an error, which says why and not of which container: users
// read it. runtime.ErrExists: one of this ID is there.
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
	if err == ErrEnded { // one that says why is another
		err = errKilledEarly
	}
	if err != nil {
		// It may run all the same: nobody has heard how that went.
		late, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		return nil, errors.Join(err, e.opts.Runner.Kill(late, s.ID))
	}
	return c, nil
}

// errKilledEarly: nobody is left to say why. The kernel kills who has too little memory.
const errKilledEarly = failure("it was killed before it could start: if that goes on, give it more memory")

// killTimeout bounds how long the end of a container that can't be used is waited for.
const killTimeout = 10 * time.Second

// launch starts a container's keeper.
func (e *Engine) launch(ctx context.Context, s Spec) (*Container, error) {
	end, err := e.begin(s.ID)
	if err != nil {
		return nil, err
	}
	defer end()
	running, err := e.find(ctx, s.ID)
	if err != nil {
		return nil, err
	}
	if running != nil {
		return nil, proc.ErrExists // whose directory that is
	}
	dir := e.opts.Dir(s.ID)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("making its directory: %w", err)
	}
	for _, name := range []string{exitFile, socketFile, keeperLog, oldLayerDir} {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return nil, fmt.Errorf("cleaning its directory: %w", err)
		}
	}
	s.setDefaults()
	s.Files = withHosts(&s)
	keeper := e.opts.Shim
	pid, err := e.opts.Runner.Start(ctx, proc.Process{
		ID: s.ID, Path: keeper[0], Args: slices.Concat(keeper[1:], []string{dir}),
		Dir: dir, LogPath: filepath.Join(dir, keeperLog), Limits: s.cgroupLimits(), Namespaces: namespaces,
	})
	if err != nil {
		return nil, fmt.Errorf("starting its keeper: %w", err)
	}
	c := e.container(proc.Running{ID: s.ID, PID: pid})
	return c, c.order(ctx, Order{s, e.opts.Setup})
}

// Find takes up a container that runs, whoever has created it; os.ErrNotExist if there is
// none.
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

// List takes up all containers that run.
func (e *Engine) List(ctx context.Context) ([]*Container, error) {
	running, err := e.opts.Runner.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("looking for containers: %w", err)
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

// Exit is how the last container of an ID has ended; os.ErrNotExist if there was none, or it
// has not.
func (e *Engine) Exit(id string) (Exit, error) {
	return exitIn(e.opts.Dir(id), e.opts.Runner.Exit(id))
}

// Remove removes what a container that has ended left, its log included.
func (e *Engine) Remove(ctx context.Context, id string) error {
	running, err := e.find(ctx, id)
	if err == nil && running != nil {
		err = errors.New("it runs")
	}
	if err == nil {
		err = os.RemoveAll(e.opts.Dir(id))
	}
	if err != nil {
		return fmt.Errorf("removing container %s: %w", id, err)
	}
	return nil
}
