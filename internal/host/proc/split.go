package proc

import (
	"context"
	"strings"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// Split partitions r into two isolated runners. The first owns the processes whose IDs start with
// prefix, which it adds and strips transparently. The second owns the rest.
func Split(r Runner, prefix string) (with, without Runner) {
	return prefixRunner{r, prefix}, remainderRunner{r, prefix}
}

type prefixRunner struct {
	all    Runner
	prefix string
}

// Start implements Runner.
func (p prefixRunner) Start(ctx context.Context, one Process) (int, error) {
	one.ID = p.prefix + one.ID
	return p.all.Start(ctx, one)
}

// Kill implements Runner.
func (p prefixRunner) Kill(ctx context.Context, id string) error { return p.all.Kill(ctx, p.prefix+id) }

// List implements Runner.
func (p prefixRunner) List(ctx context.Context) ([]Running, error) {
	all, err := p.all.List(ctx)
	mine := []Running{}
	for _, one := range all {
		if id, ok := strings.CutPrefix(one.ID, p.prefix); ok {
			mine = append(mine, Running{ID: id, PID: one.PID})
		}
	}
	return mine, err
}

// Limit implements Runner.
func (p prefixRunner) Limit(ctx context.Context, id string, l cgroup.Limits) error {
	return p.all.Limit(ctx, p.prefix+id, l)
}

// Done implements Runner.
func (p prefixRunner) Done(id string) <-chan struct{} { return p.all.Done(p.prefix + id) }

// Exit implements Runner.
func (p prefixRunner) Exit(id string) *Exit {
	exit := p.all.Exit(p.prefix + id)
	if exit == nil {
		return nil
	}
	mine := *exit
	mine.ID = id
	return &mine
}

type remainderRunner struct {
	Runner
	prefix string
}

// List implements Runner.
func (r remainderRunner) List(ctx context.Context) ([]Running, error) {
	all, err := r.Runner.List(ctx)
	mine := []Running{}
	for _, one := range all {
		if !strings.HasPrefix(one.ID, r.prefix) {
			mine = append(mine, one)
		}
	}
	return mine, err
}
