package agent

import (
	"context"
	"log/slog"
	"time"

	"github.com/argon-cluster/argon/internal/agent/image"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/agent/replica"
	"github.com/argon-cluster/argon/internal/agent/shutdown"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Options are what an agent works with. All are required, except Tick, StartLimit and Passed.
type Options struct {
	ServerID string
	Store    *catalog.Store
	// View must be running.
	View     *catalog.View
	Gate     Gate
	Volumes  volume.Driver
	Replicas replica.Storage
	Space    replica.Space
	Images   image.Storage
	Ports    machine.Ports
	Networks machine.Networks
	Dirs     machine.Dirs
	Seeds    machine.Seeds
	// Hypervisors holds the drivers that run this server's workloads.
	Hypervisors hypervisor.Registry
	Transport   machine.Transport
	Now         func() time.Time
	// Tick bounds how long something waits that only time brings about, and
	// is how often guests are asked how they do. 0: a second.
	Tick time.Duration
	// StartLimit is how many guests may be started at once; 0: there is no limit.
	StartLimit int
	// Passed is told how long each comparison with the catalog took. May be nil.
	Passed func(time.Duration)
	Log    *slog.Logger
}

// Gate says whether this server may start workloads.
type Gate interface {
	// Allowed reports whether the server holds its lease now, and the catalog
	// at this revision was read after that lease began. A server that was
	// away must not act by what it knew before: its machines may run
	// elsewhere.
	Allowed(revision int64) bool
}

const (
	// defaultTick bounds how long something waits that only time brings
	// about; guests are asked how they do this often, too.
	defaultTick = time.Second
)

// Agent runs the reconcilers of one server. Its methods are safe for concurrent use.
type Agent struct {
	Options
	jobs     *reconcile.Runner
	machines *machine.Reconciler
	volumes  *volume.Reconciler
	replicas *replica.Reconciler
	images   *image.Reconciler
	shutdown *shutdown.Coordinator
}

// New makes an agent; Run runs it.
func New(o Options) *Agent {
	if o.Tick == 0 {
		o.Tick = defaultTick
	}
	if o.Passed == nil {
		o.Passed = func(time.Duration) {}
	}
	env := reconcile.Env{ServerID: o.ServerID, Store: o.Store, View: o.View, Now: o.Now, Tick: o.Tick, Log: o.Log}
	a := &Agent{Options: o, jobs: reconcile.NewRunner(env), images: image.New(env, o.Images)}
	a.replicas = replica.New(env, o.Replicas, o.Space, a.images)
	a.volumes = volume.New(env, a.jobs, o.Volumes)
	a.machines = machine.New(env, a.jobs, machine.Options{
		Volumes: a.volumes, Ports: o.Ports, Networks: o.Networks, Dirs: o.Dirs, Seeds: o.Seeds,
		Hypervisors: o.Hypervisors, Transport: o.Transport, StartLimit: o.StartLimit,
	})
	a.shutdown = shutdown.New(env, a.machines)
	return a
}

// Run makes this server equal to the catalog until ctx ends, whose error it
// returns. Guests go on running after it: the next run takes them up again.
// Volumes are detached, which a guest sees as slow disks.
func (a *Agent) Run(ctx context.Context) error {
	if err := a.takeStock(ctx); err != nil {
		return err
	}
	timer := time.NewTimer(a.Tick)
	defer timer.Stop()
	feed, interest := a.View.Feed(), catalog.NewInterest(a.ServerID)
	defer feed.Close()
	for {
		changed := a.View.Changed()
		if st, changes := feed.Take(); st != nil {
			interest.Concerned(st, changes) // or not: there is a pass now
		}
		next := a.Tick
		if st := a.View.State(); st != nil {
			began := time.Now()
			next = min(next, a.pass(ctx, st))
			a.Passed(time.Since(began))
		}
		timer.Reset(next)
		if a.rest(ctx, timer.C, changed, feed, interest); ctx.Err() != nil {
			a.jobs.Wait()
			a.volumes.DetachAll(context.WithoutCancel(ctx))
			return ctx.Err()
		}
	}
}

// rest waits until there may be something to do. What others do is nothing.
func (a *Agent) rest(ctx context.Context, due <-chan time.Time, changed <-chan struct{}, feed *catalog.Feed, interest *catalog.Interest) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.jobs.Woken():
			return
		case <-due:
			return
		case <-changed:
		}
		changed = a.View.Changed()
		if interest.Concerned(feed.Take()) {
			return
		}
	}
}

// takeStock finds out what is here already. Nothing may be done before: a
// guest that was not found might be started twice.
func (a *Agent) takeStock(ctx context.Context) error {
	for {
		err := a.scan(ctx)
		if err == nil {
			return nil
		}
		a.Log.Error("can't find out what runs and lies on this server; it is tried again", "err", err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(a.Tick):
		}
	}
}

func (a *Agent) scan(ctx context.Context) error {
	if err := a.machines.Scan(ctx); err != nil {
		return err
	}
	if err := a.replicas.Scan(); err != nil {
		return err
	}
	return a.images.Scan(ctx)
}

// pass compares local state with the records, and starts or cancels jobs. It returns the time until the
// next pass is due. The package comment explains the order of the locks and of the reconcilers.
func (a *Agent) pass(ctx context.Context, st *catalog.State) time.Duration {
	plan := a.jobs.NewPlan()
	machines := a.machines.BeginPass(plan)
	defer machines.End()
	volumes := a.volumes.BeginPass(plan)
	defer volumes.End()
	replicas := a.replicas.BeginPass(plan)
	defer replicas.End()
	images := a.images.BeginPass(plan)
	defer images.End()
	plan.Begin(machines.DesiredState(st), a.Gate.Allowed)
	defer plan.End()

	volumes.Plan(machines.Guests())
	machines.Plan(volumes, images)
	replicas.Plan(images)
	images.Plan()
	next := plan.Execute(ctx)
	machines.Watch(ctx)
	volumes.Watch(ctx)
	return next
}
