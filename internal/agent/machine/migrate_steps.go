package machine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file carries out what migrate.go decides.

// migrations runs the source and target sides of live migrations.
type migrations struct {
	reconcile.Env
	table     *guestTable
	launcher  *launcher
	hotplug   *hotplug
	volumes   Volumes
	networks  Networks
	transport Transport
	drivers   hypervisor.Registry
}

// planMigration plans the steps of the server that a machine runs on.
func (p *Pass) planMigration(id string, m *argonv1.Machine, local *machine) {
	rc, key := p.rc, "migration/"+id
	g := local.guests[m.GetAssignment().GetEpoch()]
	seen := p.seeMigration(key, m, local)
	step, why := nextForMigration(m, rc.ServerID, seen, p.plan.Allowed)
	j := reconcile.Job{Step: step.String() + " " + m.GetAssignment().GetMigration().GetId()}
	switch step {
	case stay:
		return
	case send:
		j.Waits, j.Run = true, func(ctx context.Context) error { return rc.migrations.send(ctx, m, g) }
	case giveUp:
		j.Run = func(ctx context.Context) error { return rc.migrations.giveUp(ctx, m, g, why) }
	}
	p.plan.Add(key, j)
}

func (p *Pass) seeMigration(key string, m *argonv1.Machine, local *machine) migrationSeen {
	to, g := m.GetAssignment().GetMigration().GetToServerId(), local.guests[m.GetAssignment().GetEpoch()]
	seen := migrationSeen{target: to, targetAlive: p.plan.State.Leases.Get(to) != nil}
	if s := p.plan.State.Servers.Get(to); s != nil {
		seen.target = s.GetMeta().GetName()
	}
	if id := m.GetAssignment().GetMigration().GetId(); id != local.migration {
		local.migration, local.orderedAt = id, p.plan.Now
	}
	seen.lasts = p.plan.Now.Sub(local.orderedAt)
	if g != nil {
		seen.guest = &g.guestSeen
	}
	for _, id := range record.AsStarted(m).GetSpec().GetVolumeIds() {
		seen.unattached = seen.unattached || !p.volumes.AttachedForMachine(id)
	}
	if running := p.plan.Running(key); running != nil {
		seen.sending = running.Step == send.String()+" "+m.GetAssignment().GetMigration().GetId()
	}
	return seen
}

// send brings the machine's guest to the other server. What goes wrong ends the
// migration: the guest goes on here.
func (mg *migrations) send(ctx context.Context, m *argonv1.Machine, g *guest) error {
	err := mg.migrate(ctx, m, g)
	if err == nil || ctx.Err() != nil || errors.Is(err, reconcile.ErrOvertaken) {
		return err // what then follows is decided anew
	}
	return mg.giveUp(ctx, m, g, err.Error())
}

func (mg *migrations) migrate(ctx context.Context, m *argonv1.Machine, g *guest) error {
	mig := m.GetAssignment().GetMigration()
	migrator, err := hypervisor.As[hypervisor.Migrator](g.handle)
	if err != nil {
		return err
	}
	unlock, err := mg.hotplug.lockDevices(ctx, m, g)
	if err != nil {
		return err
	}
	defer unlock()
	if err := mg.table.enter(ctx, g, sendBegan, mig.GetId(), nil); err != nil {
		return err
	}
	defer mg.table.note(func() { _ = mg.table.turn(g, sendEnded, "") })
	// QEMU hears nothing while it waits for the last of the state to be taken:
	// when this is given up, the connection goes first.
	line, cut := context.WithCancel(ctx)
	defer cut()
	conn, err := mg.transport.Open(line, mig.GetToServerId(), GuestID(m.GetMeta().GetId(), mig.GetEpoch()))
	if err != nil {
		return err
	}
	progress, stop := mg.reportProgress(ctx, m)
	err = migrator.Send(ctx, conn, progress)
	stop()
	if err != nil {
		return err
	}
	paused := mg.Now()
	// From here on its disks are let go of; the other server takes them once
	// the machine is its own.
	if err := mg.table.enter(ctx, g, disksLeave, "", func() { g.status.State = hypervisor.Leaving }); err != nil {
		return err
	}
	if err := mg.volumes.AwaitDetached(ctx, m.GetSpec().GetVolumeIds()); err != nil {
		return err
	}
	sent, err := migrator.Finish(ctx)
	if err != nil {
		return err
	}
	mg.table.note(func() { g.status.State = hypervisor.Left })
	// The other server answers from when it has the machine.
	if err := mg.networks.Release(m); err != nil {
		return err
	}
	report := &argonv1.MigrationReport{
		Id: mig.GetId(), FromServerId: mg.ServerID, ToServerId: mig.GetToServerId(), Since: mig.GetSince(),
		Progress: progressOf(sent), Downtime: durationpb.New(sent.Downtime), Paused: timestamppb.New(paused),
	}
	return mg.handOver(ctx, m, report)
}

// handOver makes the guest on the other server the machine's own. Until that is
// recorded this one is, and nothing runs. It does not return before it knows,
// unless ctx ends: then the record has to be asked.
func (mg *migrations) handOver(ctx context.Context, m *argonv1.Machine, report *argonv1.MigrationReport) error {
	mig := m.GetAssignment().GetMigration()
	for {
		bounded, cancel := reconcile.WriteContext(ctx)
		_, err := mg.Store.Machines.Update(bounded, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
			if last := now.GetAssignment().GetLastMigration(); last.GetId() == report.GetId() && last.GetFailure() == "" {
				return catalog.ErrUnchanged // an earlier attempt came through
			}
			if !mg.orders(now, m) || now.GetAssignment().GetMigration().GetCancel() || !record.ToRun(now) {
				return reconcile.ErrOvertaken
			}
			report.Ended = timestamppb.New(mg.Now())
			now.Assignment.ServerId, now.Assignment.Epoch = mig.GetToServerId(), mig.GetEpoch()
			now.Assignment.Migration, now.Assignment.LastMigration = nil, report
			now.Status.ServerId, now.Status.Epoch = now.GetAssignment().GetServerId(), now.GetAssignment().GetEpoch()
			return nil
		})
		cancel()
		switch {
		case err == nil:
			mg.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-migrated",
				fmt.Sprintf("runs on %s now", mg.serverName(mig.GetToServerId()))))
			return nil
		case errors.Is(err, reconcile.ErrOvertaken), errors.Is(err, catalog.ErrNotFound):
			return reconcile.ErrOvertaken
		}
		mg.Log.Warn("the catalog does not say whether a machine has moved; it stands still until it does", "machine", m.GetMeta().GetName(), "err", err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(handOverPause):
		}
	}
}

// orders reports whether a record still has the order that a step was decided by.
func (mg *migrations) orders(now, decided *argonv1.Machine) bool {
	return reconcile.AssignedTo(now, mg.ServerID) && now.GetAssignment().GetEpoch() == decided.GetAssignment().GetEpoch() &&
		now.GetAssignment().GetMigration() != nil && now.GetAssignment().GetMigration().GetId() == decided.GetAssignment().GetMigration().GetId()
}

// serverName is what users call a server.
func (mg *migrations) serverName(id string) string {
	if s := mg.View.State().Servers.Get(id); s != nil {
		return s.GetMeta().GetName()
	}
	return id
}

// giveUp ends a migration: the guest goes on here. The order goes first, so that
// nothing can make the other guest the machine's own any more.
func (mg *migrations) giveUp(ctx context.Context, m *argonv1.Machine, g *guest, why string) error {
	// What is begun here is ended, whatever becomes of the daemon.
	ctx = context.WithoutCancel(ctx)
	if g != nil && g.handle != nil && !reconcile.Closed(g.handle.Done()) {
		bounded, cancel := context.WithTimeout(ctx, stopSendingTimeout)
		defer cancel()
		if err := mg.stopSending(bounded, g); err != nil && !reconcile.Closed(g.handle.Done()) {
			return fmt.Errorf("give up sending the guest: %w", err)
		}
	}
	if err := mg.decline(ctx, m, why); err != nil {
		return err
	}
	mg.table.note(func() {
		if g != nil {
			_ = mg.table.turn(g, orderGone, "")
		}
	})
	return nil
}

// stopSending makes a guest go on that is being sent, and notes how it does: the
// next order may come before it is asked again.
func (mg *migrations) stopSending(ctx context.Context, g *guest) error {
	if err := g.sendsNothing(ctx); err != nil {
		return err
	}
	return mg.table.ask(ctx, g)
}

// sendsNothing makes sure of that.
func (g *guest) sendsNothing(ctx context.Context) error {
	if migrator, ok := g.handle.(hypervisor.Migrator); ok {
		return migrator.StopSending(ctx)
	}
	return nil
}

// decline takes the order off the record, and says why.
func (mg *migrations) decline(ctx context.Context, m *argonv1.Machine, why string) error {
	ctx, cancel := reconcile.WriteContext(ctx)
	defer cancel()
	mig := m.GetAssignment().GetMigration()
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
		if now.GetAssignment().GetMigration() == nil || now.GetAssignment().GetMigration().GetId() != mig.GetId() {
			return reconcile.ErrOvertaken
		}
		source := mg.View.State().Servers.Get(now.GetAssignment().GetServerId()) // the target declines too
		workload.EndMigration(now.Assignment, source, mg.Now(), why)
		return nil
	})
	if errors.Is(err, reconcile.ErrOvertaken) || errors.Is(err, catalog.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("record that the machine stays: %w", err)
	}
	mg.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-migration-failed",
		fmt.Sprintf("did not go to %s: %s", mg.serverName(mig.GetToServerId()), why)))
	return nil
}

// reportProgress writes down how far a transfer is, when it is told, and not all
// the time. stop ends that.
func (mg *migrations) reportProgress(ctx context.Context, m *argonv1.Machine) (tell func(hypervisor.Transfer), stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	latest := make(chan hypervisor.Transfer, 1)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case t := <-latest:
				mg.recordProgress(ctx, m, t)
			case <-ctx.Done():
				return
			}
			select {
			case <-time.After(transferEvery):
			case <-ctx.Done():
				return
			}
		}
	})
	tell = func(t hypervisor.Transfer) {
		select {
		case <-latest:
		default:
		}
		latest <- t // the only one that puts in
	}
	return tell, func() {
		cancel()
		wg.Wait()
	}
}

func (mg *migrations) recordProgress(ctx context.Context, m *argonv1.Machine, t hypervisor.Transfer) {
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
		if !mg.orders(now, m) {
			return reconcile.ErrOvertaken
		}
		now.Assignment.Migration.Progress = progressOf(t)
		return nil
	})
	if err != nil && ctx.Err() == nil && !errors.Is(err, reconcile.ErrOvertaken) {
		mg.Log.Debug("how far a migration is was not recorded", "machine", m.GetMeta().GetName(), "err", err)
	}
}

func progressOf(t hypervisor.Transfer) *argonv1.MigrationProgress {
	return &argonv1.MigrationProgress{
		TransferredBytes: t.SentBytes, RemainingBytes: t.RemainingBytes, TotalBytes: t.TotalBytes,
		ExpectedDowntime: durationpb.New(t.Downtime), Passes: uint32(t.Passes), ThrottlePercent: uint32(t.Throttle),
	}
}

// receive makes a guest that waits for the state of the one on the other server.
// If that fails, the machine stays where it is.
func (mg *migrations) receive(ctx context.Context, m *argonv1.Machine) error {
	id, number := m.GetMeta().GetId(), m.GetAssignment().GetMigration().GetEpoch()
	g := newGuest(GuestID(id, number), mg.drivers.For(kindOf(m)), guestSeen{
		epoch: number, acceleration: hypervisor.Acceleration(record.Word(m.GetStatus().GetAcceleration())),
		limits: limitsSeen{unknown: limitsOf(m) != hypervisor.Limits{}},
	})
	spec, err := mg.launcher.spec(ctx, record.AsStarted(m), g)
	defer closeDevices(spec.Networks...)
	if err == nil {
		spec.Machine = m.GetStatus().GetMachineType()
		var receiver hypervisor.Receiver
		if receiver, err = hypervisor.As[hypervisor.Receiver](g.by); err == nil {
			g.handle, err = receiver.Receive(ctx, spec)
		}
	}
	if err == nil {
		mg.table.take(ctx, g, g.handle, hypervisor.Status{State: hypervisor.Receiving})
		mg.table.note(func() {
			_ = mg.table.turn(g, stateAwaited, "")
			mg.table.machine(id).guests[number] = g
		})
		return mg.announceReceiver(ctx, m)
	}
	mg.launcher.clearAway(g)
	if ctx.Err() != nil || errors.Is(err, reconcile.ErrOvertaken) {
		return err
	}
	return mg.decline(ctx, m, fmt.Sprintf("server %s can't run it: %v", mg.serverName(mg.ServerID), err))
}

// announceReceiver writes down that the guest here waits: the other server sends
// from now on.
func (mg *migrations) announceReceiver(ctx context.Context, m *argonv1.Machine) error {
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
		mig := now.GetAssignment().GetMigration()
		if mig == nil || mig.GetId() != m.GetAssignment().GetMigration().GetId() || mig.GetPhase() != preparing {
			return reconcile.ErrOvertaken
		}
		mig.Phase = copying
		return nil
	})
	if errors.Is(err, reconcile.ErrOvertaken) || errors.Is(err, catalog.ErrNotFound) {
		return reconcile.ErrOvertaken
	}
	if err != nil {
		return fmt.Errorf("announce that the guest waits: %w", err)
	}
	return nil
}

// goOn makes a guest run that a migration left standing.
func (mg *migrations) goOn(ctx context.Context, g *guest) error {
	ctx, cancel := answering(ctx, mg.Tick)
	defer cancel()
	if err := g.sendsNothing(ctx); err != nil {
		return fmt.Errorf("guest %s: it goes on: %w", g.id, err)
	}
	status, err := g.handle.Status(ctx)
	if err == nil && status.State != hypervisor.Running && status.State != hypervisor.ShutDown {
		err, status = g.goOn(ctx, stop{}), hypervisor.Status{State: hypervisor.Running}
	}
	if err != nil {
		return fmt.Errorf("guest %s: it goes on: %w", g.id, err)
	}
	at := mg.Now()
	mg.table.note(func() {
		g.wentOn = at
		g.does(status, at)
		_ = mg.table.turn(g, wentOn, "")
	})
	return nil
}

// planArrival plans to write down when a machine that came here went on.
func (p *Pass) planArrival(id string, m *argonv1.Machine, local *machine) {
	rc, g := p.rc, local.guests[m.GetAssignment().GetEpoch()]
	if g == nil || !justArrived(m, rc.ServerID, g.guestSeen) {
		return
	}
	at := g.wentOn
	if at.IsZero() {
		at = p.plan.Now // an earlier run of the daemon knew better
	}
	p.plan.Add("arrival/"+id, reconcile.Job{Step: "record", Run: func(ctx context.Context) error { return rc.migrations.recordArrival(ctx, m, at) }})
}

func (mg *migrations) recordArrival(ctx context.Context, m *argonv1.Machine, at time.Time) error {
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
		last := now.GetAssignment().GetLastMigration()
		if last.GetId() != m.GetAssignment().GetLastMigration().GetId() || last.GetResumed() != nil {
			return reconcile.ErrOvertaken
		}
		last.Resumed = timestamppb.New(at)
		return nil
	})
	if errors.Is(err, reconcile.ErrOvertaken) || errors.Is(err, catalog.ErrNotFound) {
		return reconcile.ErrOvertaken
	}
	if err != nil {
		return fmt.Errorf("record when the machine went on: %w", err)
	}
	return nil
}

const (
	// handOverPause is how long to wait before the catalog is asked again
	// whether a machine has moved.
	handOverPause = 50 * time.Millisecond
	// transferEvery is how often the progress of a transfer is written down.
	transferEvery = time.Second
	// stopSendingTimeout bounds how long a guest may take to send no more, before
	// it is tried again.
	stopSendingTimeout = 15 * time.Second
)
