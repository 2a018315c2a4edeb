package sim

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	agentvolume "github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// host is a simulated server that runs the real agent, the real catalog cache (view) and the real
// lease check, with simulated guests and disks. The guests and disks survive a restart of the
// agent.
type host struct {
	*server
	guests   fake.Hypervisor
	replicas replicas
	view     *catalog.View // view is the catalog view of the agent's latest run.

	mu   sync.Mutex
	held map[string]*attachment // held is keyed by volume ID.
}

// newHost returns a host that has the replicas that the catalog state st assigns to the server. The
// host's agent starts the guests.
func newHost(on *server, st *catalog.State) *host {
	h := &host{server: on, replicas: replicas{of: map[string][]uint32{}}, held: map[string]*attachment{}}
	for v := range st.VolumesOn(h.id) {
		for _, r := range v.GetReplicas() {
			if r.GetServerId() == h.id {
				h.replicas.of[v.GetMeta().GetId()] = []uint32{r.GetId()}
			}
		}
	}
	return h
}

func (h *host) start(ctx context.Context) func(time.Duration) {
	log, gate := h.w.opts.Log.With("server", h.id), lease.NewGate(boottime.Now)
	view := catalog.NewView(h.store, log).From(catalog.Source{
		ServerID: h.id, Whole: func(*catalog.State) bool { return false }, Follow: h.call,
	})
	h.view = view
	a := agent.New(agent.Options{
		ServerID: h.id, Store: h.store, View: view, Gate: gate, Hypervisors: hypervisor.NewRegistry(watchedHypervisor{&h.guests, h.server}),
		Volumes: h, Replicas: &h.replicas, Space: nopResources{}, Images: noImages{}, Ports: nopResources{},
		Networks: nopResources{}, Dirs: nopResources{},
		Seeds: nopResources{}, Transport: noTransport{}, StartLimit: maxConcurrentJobs, Now: h.w.Now, Log: log,
	})
	h.loops.Go(func() { _ = view.Run(ctx) })
	h.loops.Go(func() { _ = gate.Run(ctx, view) })
	h.loops.Go(func() { _ = a.Run(ctx) })
	h.loops.Go(func() { h.runPrimaries(ctx, view) })
	return func(until time.Duration) { gate.Renewed(until) }
}

func (h *host) synced() bool { return h.view.State() != nil }

func (h *host) sync(ctx context.Context) error { return h.view.Sync(ctx) }

func (h *host) has(machineID string) bool {
	return slices.ContainsFunc(h.guests.Guests(), func(g *fake.Guest) bool { return machine.MachineOf(g.ID()) == machineID })
}

func (h *host) endGuests() { h.guests.KillAll() }

func (h *host) endSuperseded() (kept []string) {
	for _, g := range h.guests.Guests() {
		id := machine.MachineOf(g.ID())
		if a := h.view.State().Machines.Get(id).GetAssignment(); a.GetServerId() == h.id && g.ID() == machine.GuestID(id, a.GetEpoch()) {
			kept = append(kept, id)
		} else {
			g.Exit()
		}
	}
	return kept
}

func (h *host) anyAttachedVolume() string {
	for _, a := range h.attachments() {
		return a.id
	}
	return ""
}

// watchedHypervisor reports guest starts to the World's invariant checks. Like the supervisor, it
// starts no guest while the server has no lease.
type watchedHypervisor struct {
	*fake.Hypervisor
	on *server
}

func (h watchedHypervisor) Start(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	if !h.on.mayRun() {
		return nil, errors.New("server lease has expired")
	}
	h.on.w.guests.begin(h.on, machine.MachineOf(spec.ID))
	return h.Hypervisor.Start(ctx, spec)
}

// Attach implements agentvolume.Driver.
func (h *host) Attach(ctx context.Context, req agentvolume.AttachRequest) (agentvolume.Attachment, error) {
	v, err := h.store.Volumes.Update(ctx, req.VolumeID, func(v *catalogv1.Volume) error {
		if v.GetEpoch() != req.Epoch {
			return reconcile.ErrStale
		}
		_, err := mirror.Take(v, volume.Primary{ServerID: h.id, MachineID: req.MachineID}, h.w.Now())
		return err
	})
	if err != nil {
		return nil, err
	}
	a := &attachment{on: h.server, id: req.VolumeID, epoch: v.GetEpoch(), ready: make(chan struct{})}
	a.over, a.end = context.WithCancelCause(context.Background())
	close(a.ready)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.held[a.id] = a
	h.wake()
	return a, nil
}

// JoinSnapshot implements agentvolume.Driver.
func (*host) JoinSnapshot(context.Context, string, int, func(context.Context) error) error {
	return errors.ErrUnsupported
}

// StandBy implements agentvolume.Driver.
func (*host) StandBy(context.Context, string, string, int64) (agentvolume.Attachment, error) {
	return nil, errors.ErrUnsupported
}

// attachments returns the active attachments in no particular order.
func (h *host) attachments() []*attachment {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.held, func(_ string, a *attachment) bool { return a.over.Err() != nil })
	return slices.Collect(maps.Values(h.held))
}

// runPrimaries simulates the primaries of the attached volumes.
func (h *host) runPrimaries(ctx context.Context, view *catalog.View) {
	for ctx.Err() == nil {
		changed := view.Changed()
		var again <-chan time.Time
		for _, a := range h.attachments() {
			if st := view.State(); st != nil && a.follow(ctx, st.Volumes.Get(a.id)) != nil {
				again = time.After(retryAfter)
			}
		}
		select {
		case <-changed:
		case <-again:
		case <-h.nudge:
		case <-ctx.Done():
		}
	}
}

// attachment implements agentvolume.Attachment.
type attachment struct {
	on    *server
	id    string
	epoch uint64
	ready chan struct{}
	over  context.Context
	end   context.CancelCauseFunc
}

func (a *attachment) Disk() hypervisor.Disk          { return hypervisor.Disk{Export: a.id} }
func (a *attachment) Device() volume.Device          { return nil }
func (a *attachment) Ready() <-chan struct{}         { return a.ready }
func (a *attachment) Done() <-chan struct{}          { return a.over.Done() }
func (a *attachment) Status() *argonv1.PrimaryStatus { return serving(a.id) }
func (a *attachment) Abandon()                       { a.end(nil) }

func (a *attachment) Err() error {
	if err := context.Cause(a.over); errors.Is(err, volume.ErrDeposed) {
		return err
	}
	return nil
}

func (a *attachment) Detach(ctx context.Context) error {
	defer a.end(nil)
	if !a.on.up.Load() || a.on.w.running.Err() != nil {
		return nil // The catalog is unreachable.
	}
	return a.settle(ctx, true)
}

// follow reconciles the attachment with the volume's record.
func (a *attachment) follow(ctx context.Context, v *catalogv1.Volume) error {
	switch {
	case v.GetEpoch() > a.epoch:
		a.end(volume.ErrDeposed)
	case whatif.NeedsResync(v, a.on.w.reaches):
		return a.settle(ctx, false)
	}
	return nil
}

func (a *attachment) settle(ctx context.Context, release bool) error {
	_, err := a.on.store.Volumes.Update(ctx, a.id, func(v *catalogv1.Volume) error {
		if v.GetEpoch() != a.epoch || v.GetAttachment() == nil {
			return catalog.ErrUnchanged
		}
		return whatif.Resync(v, a.on.w.reaches, release, a.on.w.Now())
	})
	return err
}
