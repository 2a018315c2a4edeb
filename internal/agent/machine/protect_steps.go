package machine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/splice"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
	"github.com/argon-cluster/argon/internal/network/hold"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file executes the steps that protect.go chooses.

const (
	// exitDelay is how long after a failed checkpoint the guest's exit may still be reported.
	exitDelay = 500 * time.Millisecond
	// clockInterval is how often the clock of a protected guest is set. It stops during each checkpoint.
	clockInterval = 5 * time.Second
)

// protection is the local state of the stream to one standby. guestTable.mu guards the fields after guest.
type protection struct {
	standbyID string
	epoch     uint64
	guest     *guest

	// session is nil until the stream has started. alone is set once the guest may continue without the standby.
	session *faulttolerance.Session
	alone   bool
	failure error
	// ended is set once the job has released everything.
	ended    bool
	reported time.Time
}

// protector runs both sides of fault-tolerant machines.
type protector struct {
	reconcile.Env
	table     *guestTable
	launcher  *launcher
	hotplug   *hotplug
	volumes   Volumes
	transport Transport
	drivers   hypervisor.Registry
}

// observeRecords passes each machine's record to its stream, and cleans up after ended streams.
func (p *Pass) observeRecords() {
	t := p.rc.table
	for id, local := range t.protections {
		m := p.plan.State.Machines.Get(id)
		r := commit.Record{
			Owner: reconcile.AssignedAt(m, t.ServerID, local.epoch),
			Named: record.StandbyServer(m) != "" && record.StandbyOf(m).GetId() == local.standbyID,
		}
		if local.session != nil && !local.ended {
			local.alone = local.session.Observe(r)
		} else if local.ended && !r.Named {
			delete(t.protections, id)
		}
	}
}

// planProtection plans the primary's next step. next is the machine's own next step.
func (p *Pass) planProtection(m *catalogv1.Machine, local *machine, next machineStep, disks disksSeen) {
	pr, id, g := p.rc.protector, m.GetMeta().GetId(), local.guests[m.GetAssignment().GetEpoch()]
	current := pr.table.protections[id]
	if g != nil && g.held && current == nil && reconcile.AssignedTo(m, pr.ServerID) && !record.StandbyHolds(m) {
		p.plan.Add("stream/"+id, reconcile.Job{Step: "end", Run: func(context.Context) error { return pr.endHold(m, g) }})
		return
	}
	if record.StandbyOf(m) == nil {
		return
	}
	seen := protectionSeen{next: next, disksReady: disks.ready}
	if g != nil && !g.exited && (g.handle == nil || !chans.IsClosed(g.handle.Done())) {
		seen.guest = &g.guestSeen
	}
	if seen.begun = current != nil && current.standbyID == record.StandbyOf(m).GetId(); seen.begun {
		current.describe(&seen, p.plan.Now)
	}
	step, why := nextForProtection(m, pr.ServerID, seen, p.plan.Allowed)
	key, j := "standby/"+id, reconcile.Job{Step: step.String() + " " + record.StandbyOf(m).GetId(), Urgent: true}
	switch step {
	case noProtectStep:
		return
	case stream:
		if current != nil {
			return // The previous stream is still ending.
		}
		key, j.Run = "stream/"+id, func(ctx context.Context) error { return pr.protect(ctx, m, g) }
	case validate:
		j.Run = func(ctx context.Context) error { return pr.validate(ctx, m, current, seen.latency) }
	case yieldToStandby:
		j.Run = func(ctx context.Context) error { return pr.advance(ctx, m, record.StandbyAbandoned) }
	case removeStandby, removeFailedStandby:
		j.Run = func(ctx context.Context) error { return pr.remove(ctx, m, why, step == removeFailedStandby) }
	}
	p.plan.Add(key, j)
}

func (local *protection) describe(seen *protectionSeen, now time.Time) {
	if local.failure != nil {
		seen.failure = local.failure.Error()
	}
	if local.session != nil {
		seen.protected, seen.latency = chans.IsClosed(local.session.Protected()), local.session.Stats().Latency
	}
	seen.reported = now.Sub(local.reported)
}

// change edits the record of a machine whose standby is still that of m, and in the same phase.
func (pr *protector) change(ctx context.Context, m *catalogv1.Machine, edit func(*catalogv1.Machine)) (*catalogv1.Machine, error) {
	ctx, cancel := reconcile.WriteContext(ctx, pr.Store)
	defer cancel()
	was := record.StandbyOf(m)
	now, err := pr.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
		if is := record.StandbyOf(now); !reconcile.AssignedTo(now, pr.ServerID) || is.GetId() != was.GetId() || is.GetPhase() != was.GetPhase() {
			return reconcile.ErrStale
		}
		edit(now)
		return nil
	})
	if err != nil {
		return nil, reconcile.UpdateError("update the machine's standby in the catalog", err)
	}
	return now, nil
}

func (pr *protector) advance(ctx context.Context, m *catalogv1.Machine, to catalogv1.StandbyPhase) error {
	_, err := pr.change(ctx, m, func(now *catalogv1.Machine) {
		now.Assignment.Standby.Phase, now.Assignment.Standby.Since = to, timestamppb.New(pr.Now())
	})
	return err
}

func (pr *protector) validate(ctx context.Context, m *catalogv1.Machine, local *protection, latency time.Duration) error {
	first := record.StandbyOf(m).GetPhase() == record.StandbySyncing
	_, err := pr.change(ctx, m, func(now *catalogv1.Machine) {
		s := now.GetAssignment().GetStandby()
		if s.Latency = durationpb.New(latency.Round(time.Millisecond)); first {
			s.Phase, s.Since = record.StandbyValid, timestamppb.New(pr.Now())
		}
	})
	if err != nil {
		return err
	}
	pr.table.update(func() { local.reported = pr.Now() })
	if first {
		server := pr.View.State().Servers.Get(record.StandbyServer(m)).GetMeta().GetName()
		pr.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-protected", "has a standby on "+server))
	}
	return nil
}

func (pr *protector) remove(ctx context.Context, m *catalogv1.Machine, why string, failed bool) error {
	now, err := pr.change(ctx, m, func(now *catalogv1.Machine) {
		if record.TakingOver(now) {
			now.Assignment.FormerServerId = "" // The volumes have been taken over.
		}
		record.Unprotect(now, why, failed, pr.Now())
	})
	if err != nil {
		return err
	}
	for _, e := range record.UnprotectedEvents(m, now) {
		pr.Emit(ctx, e)
	}
	return nil
}

// protect streams a guest's checkpoints to its standby. A failure is left to the next pass, which removes the standby.
func (pr *protector) protect(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	unlock, err := pr.hotplug.lockDevices(ctx, m, g)
	if errors.Is(err, reconcile.ErrStale) {
		return err
	}
	local := &protection{standbyID: record.StandbyOf(m).GetId(), epoch: g.epoch, guest: g}
	pr.table.update(func() { pr.table.protections[m.GetMeta().GetId()] = local })
	if err == nil {
		err = pr.stream(ctx, m, local)
		unlock()
	}
	pr.table.update(func() {
		if local.ended = true; local.failure == nil {
			local.failure = errors.Join(err, ctx.Err())
		}
	})
	return nil
}

func (pr *protector) stream(ctx context.Context, m *catalogv1.Machine, local *protection) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	trackable, err := hypervisor.As[hypervisor.Trackable](local.guest.handle)
	if err != nil {
		return err
	}
	bounded, stop := withHypervisorTimeout(ctx, pr.Tick)
	defer stop()
	o := faulttolerance.Options{Timeout: record.Lease(pr.View.State().Cluster.GetSettings())}
	if o.Guest, err = trackable.Track(bounded); err != nil {
		return fmt.Errorf("track the guest's state: %w", err)
	}
	defer o.Guest.Close()
	if o.Conn, err = pr.transport.Open(ctx, record.StandbyServer(m), hypervisor.StandbyPrefix+local.standbyID); err != nil {
		return fmt.Errorf("connect to the standby: %w", err)
	}
	defer splice.Reset(o.Conn)
	if o.Disks, err = pr.devices(m); err != nil {
		return err
	}
	if err := pr.advance(ctx, m, record.StandbySyncing); err != nil {
		return err
	}
	pr.table.update(func() { local.guest.held = true })
	packets, err := hold.Start(tapsOf(m))
	if err != nil {
		return err
	}
	defer packets.Close()
	o.Packets = packets
	if !pr.run(ctx, m, local, faulttolerance.NewSession(ctx, o)) {
		return nil // The packets stay blocked.
	}
	packets.Mark()()
	return pr.endHold(m, local.guest)
}

// devices returns the volumes of a machine's guest, in the order of its active hardware.
func (pr *protector) devices(m *catalogv1.Machine) (devices []volume.Device, _ error) {
	for _, d := range record.EffectiveHardware(m).GetDisks() {
		device, err := pr.volumes.Device(d.GetId(), m.GetMeta().GetId())
		if err != nil {
			return nil, err
		}
		devices = append(devices, device)
	}
	return devices, nil
}

func tapsOf(m *catalogv1.Machine) (names []string) {
	for _, nic := range record.EffectiveHardware(m).GetNetworks() {
		names = append(names, layout.TapName(m.GetMeta().GetId(), nic.GetId()))
	}
	return names
}

// endHold lets a guest's packets pass again.
func (pr *protector) endHold(m *catalogv1.Machine, g *guest) error {
	if err := hold.End(tapsOf(m)); err != nil {
		return err
	}
	pr.table.update(func() { g.held = false })
	return nil
}

// run runs a session with the guest's disks, and reports whether the guest may continue alone afterwards. Otherwise its writes
// fail until it has exited.
func (pr *protector) run(ctx context.Context, m *catalogv1.Machine, local *protection, session *faulttolerance.Session) (alone bool) {
	disks := record.EffectiveHardware(m).GetDisks()
	for i, d := range disks {
		pr.volumes.Intercept(d.GetId(), session.Disk(i))
	}
	pr.table.update(func() { local.session = session })
	var watching sync.WaitGroup
	watching.Go(func() { pr.watch(ctx, local, session) })
	session.Run()
	watching.Wait()
	pr.table.update(func() { alone = local.alone })
	if !alone {
		select {
		case <-local.guest.handle.Done():
		case <-ctx.Done():
			return false
		}
	}
	for _, d := range disks {
		pr.volumes.Intercept(d.GetId(), nil)
	}
	return alone
}

// watch triggers a pass when a session becomes protected or fails, and keeps the guest's clock right.
func (pr *protector) watch(ctx context.Context, local *protection, session *faulttolerance.Session) {
	clock := time.NewTicker(clockInterval)
	defer clock.Stop()
	for protected := session.Protected(); !chans.IsClosed(session.Failed()); {
		select {
		case <-protected:
			protected = nil
			pr.table.jobs.Wake()
		case <-clock.C:
			pr.table.update(func() { local.guest.noteShortPauses() })
		case <-session.Failed():
		}
	}
	if errors.Is(session.Err(), faulttolerance.ErrCapture) { // If the guest has died, the standby must stay valid.
		select {
		case <-local.guest.handle.Done():
		case <-time.After(exitDelay):
		case <-ctx.Done():
		}
	}
	pr.table.update(func() { local.failure = session.Err() })
}

// noteShortPauses has the guest's clock set, if the guest has an agent. The caller must hold guestTable.mu.
func (g *guest) noteShortPauses() {
	if g.info != nil {
		g.notePause(guestPause{})
	}
}

// Protections returns the figures of the streams that run on this server, by machine ID.
func (rc *Reconciler) Protections() map[string]faulttolerance.Stats {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	all := map[string]faulttolerance.Stats{}
	for id, local := range rc.table.protections {
		if local.session != nil && !local.ended {
			all[id] = local.session.Stats()
		}
	}
	return all
}
