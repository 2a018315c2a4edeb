package agent

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/argon-cluster/argon/internal/agent/image"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/agent/rbdimage"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/agent/replica"
	"github.com/argon-cluster/argon/internal/agent/shutdown"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Options holds an agent's dependencies and settings. A field is required unless its comment, or that of
// machine.Options, says otherwise.
type Options struct {
	ServerID string
	// Identity is needed only by Leave and Arrive.
	Identity shutdown.Run
	Store    *catalog.Store
	// View must be running.
	View     *catalog.View
	Gate     Gate
	Volumes  volume.Driver
	Replicas replica.Storage
	Space    replica.Space
	Images   image.Storage
	RBD      rbdimage.Maintainer
	Ports    machine.Ports
	Networks machine.Networks
	Dirs     machine.Dirs
	Seeds    machine.Seeds
	// Devices is nil if the server passes no devices through.
	Devices machine.Devices
	// ImagePath returns the path of this server's copy of an image, or an error if it is damaged.
	ImagePath func(ctx context.Context, id string) (string, error)
	// Hypervisors holds the drivers that run this server's workloads.
	Hypervisors hypervisor.Registry
	Transport   machine.Transport
	// FaultTolerant is machine.Options.FaultTolerant.
	FaultTolerant bool
	Now           func() time.Time
	// Tick is the maximum interval between reconcile passes. Work that becomes due with time, and
	// not because of a change, is therefore delayed by at most one Tick. Guest status is also
	// polled at this interval. Zero means one second.
	Tick time.Duration
	// StartLimit is the maximum number of concurrent guest starts. Zero means no limit.
	StartLimit int
	// PauseTimeout is machine.Options.PauseTimeout.
	PauseTimeout time.Duration
	// Passed is called after each reconcile pass with its duration. It may be nil.
	Passed func(time.Duration)
	Log    *slog.Logger
}

// Gate decides whether this server may start workloads.
type Gate interface {
	// Allowed reports whether the server currently holds its lease and the given catalog revision
	// was read after the lease was granted. The second check is needed because state that was read
	// earlier may be stale: while the server had no lease, its machines may have been started
	// elsewhere.
	Allowed(revision int64) bool
}

// Agent runs the reconcilers of one server. Its methods are safe for concurrent use.
type Agent struct {
	Options
	jobs     *reconcile.Runner
	machines *machine.Reconciler
	volumes  *volume.Reconciler
	replicas *replica.Reconciler
	images   *image.Reconciler
	shutdown *shutdown.Coordinator
	rbdTurns pace.Callers
}

// New returns an agent. Call Run to start it.
func New(o Options) *Agent {
	o.Tick = cmp.Or(o.Tick, time.Second)
	if o.Passed == nil {
		o.Passed = func(time.Duration) {}
	}
	env := reconcile.Env{ServerID: o.ServerID, Store: o.Store, View: o.View, Now: o.Now, Tick: o.Tick, Log: o.Log}
	a := &Agent{Options: o, jobs: reconcile.NewRunner(env), images: image.New(env, o.Images)}
	a.replicas = replica.New(env, o.Replicas, o.Space, a.images)
	a.volumes = volume.New(env, a.jobs, o.Volumes)
	a.machines = machine.New(env, a.jobs, machine.Options{
		Volumes: a.volumes, Ports: o.Ports, Networks: o.Networks, Dirs: o.Dirs, Seeds: o.Seeds, Devices: o.Devices,
		ImagePath: o.ImagePath, Hypervisors: o.Hypervisors, Transport: o.Transport, StartLimit: o.StartLimit,
		FaultTolerant: o.FaultTolerant,
		PauseTimeout:  o.PauseTimeout,
	})
	a.shutdown = shutdown.New(env, a.machines, o.Identity)
	return a
}

// Run reconciles this server with the catalog until ctx is done, and returns ctx.Err(). Guests keep
// running after Run returns, and the next run adopts them. Volumes are detached in the meantime,
// which guests see as slow disks.
func (a *Agent) Run(ctx context.Context) error {
	if err := a.discover(ctx); err != nil {
		return err
	}
	timer := time.NewTimer(a.Tick)
	defer timer.Stop()
	feed, interest := a.View.Feed(), catalog.NewInterest(a.ServerID)
	defer feed.Close()
	for {
		changed := a.View.Changed()
		if st, changes := feed.Take(); st != nil {
			interest.Concerned(st, changes) // The result is ignored because a pass follows anyway.
		}
		next := a.Tick
		if st := a.View.State(); st != nil {
			began := time.Now()
			next = min(next, a.pass(ctx, st))
			a.Passed(time.Since(began))
		}
		timer.Reset(next)
		if a.waitForWork(ctx, timer.C, changed, feed, interest); ctx.Err() != nil {
			a.jobs.Wait()
			a.machines.CloseStandbys()
			a.volumes.DetachAll(context.WithoutCancel(ctx))
			return ctx.Err()
		}
	}
}

// waitForWork blocks until another pass may be needed. It ignores catalog changes that do not
// concern this server.
func (a *Agent) waitForWork(
	ctx context.Context, due <-chan time.Time, changed <-chan struct{}, feed *catalog.Feed, interest *catalog.Interest,
) {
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

// discover scans local state, retrying until the scan succeeds. It must finish before the first
// pass, because an undiscovered guest could be started twice.
func (a *Agent) discover(ctx context.Context) error {
	for {
		err := a.scan(ctx)
		if err == nil {
			return nil
		}
		a.Log.Error("failed to scan local state; retrying", "err", err)
		if err := backoff.Sleep(ctx, a.Tick); err != nil {
			return err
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
	rbd := rbdimage.Reconciler{ServerID: a.ServerID, Images: a.RBD, RequestImage: a.images.Request, Turns: &a.rbdTurns}
	rbd.Plan(plan, images.Has)
	next := plan.Execute(ctx)
	machines.Watch(ctx)
	volumes.Watch(ctx)
	return next
}
