package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file executes the steps that migrate.go chooses.

// migrations runs the source and target sides of live migrations.
type migrations struct {
	reconcile.Env
	table     *guestTable
	launcher  *launcher
	hotplug   *hotplug
	pauses    pauseLimit
	volumes   Volumes
	networks  Networks
	transport Transport
	drivers   hypervisor.Registry
}

// planMigration plans the source server's next migration step.
func (p *Pass) planMigration(id string, m *catalogv1.Machine, local *machine) {
	rc, key := p.rc, "migration/"+id
	g := local.guests[m.GetAssignment().GetEpoch()]
	seen := p.observeMigration(key, m, local)
	step, why := nextForMigration(m, rc.ServerID, seen, p.plan.Allowed)
	j := reconcile.Job{Step: step.String() + " " + m.GetAssignment().GetMigration().GetId()}
	switch step {
	case noMigrationStep:
		return
	case send:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.migrations.send(ctx, m, g) }
	case abortMigration:
		j.Run = func(ctx context.Context) error { return rc.migrations.abort(ctx, m, g, why) }
	}
	p.plan.Add(key, j)
}

func (p *Pass) observeMigration(key string, m *catalogv1.Machine, local *machine) migrationSeen {
	to, g := m.GetAssignment().GetMigration().GetToServerId(), local.guests[m.GetAssignment().GetEpoch()]
	target := cmp.Or(p.plan.State.Servers.Get(to).GetMeta().GetName(), to)
	seen := migrationSeen{target: target, targetAlive: p.plan.State.Leases.Get(to) != nil}
	if id := m.GetAssignment().GetMigration().GetId(); id != local.migration {
		local.migration, local.orderedAt = id, p.plan.Now
	}
	seen.elapsed = p.plan.Now.Sub(local.orderedAt)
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

// send migrates the machine's guest to the target server. Any failure aborts the migration, and the
// guest keeps running here.
func (mg *migrations) send(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	err := mg.migrate(ctx, m, g)
	if err == nil || ctx.Err() != nil || errors.Is(err, reconcile.ErrStale) {
		return err // The next reconcile pass chooses the next step.
	}
	return mg.abort(ctx, m, g, err.Error())
}

func (mg *migrations) migrate(ctx context.Context, m *catalogv1.Machine, g *guest) error {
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
	defer mg.table.update(func() { _ = mg.table.transition(g, sendEnded, "") })
	// QEMU does not respond to commands while it waits for the target to read the guest's final
	// state. An abort must therefore close the connection before it sends QEMU a command.
	connCtx, closeConn := context.WithCancelCause(ctx)
	defer closeConn(nil)
	conns, target := make([]net.Conn, hardware.MigrationConnections(m)), GuestID(m.GetMeta().GetId(), mig.GetEpoch())
	for i := range conns {
		if conns[i], err = mg.transport.Open(connCtx, mig.GetToServerId(), target); err != nil {
			return err
		}
	}
	progress, stop := mg.reportProgress(ctx, m)
	err = migrator.Send(ctx, conns, progress)
	stop()
	if err != nil {
		return err
	}
	paused := mg.Now()
	var remaining uint64
	if g.acceleration != hypervisor.KVM { // Only with KVM is the last pass known to be short.
		remaining = record.EffectiveHardware(m).GetMemoryBytes()
	}
	pause := mg.pauses.start(closeConn, remaining)
	sent, err := mg.switchOver(connCtx, m, g, migrator)
	if pause.Stop(); err != nil {
		return explainPause(connCtx, err)
	}
	// Withdraw the floating IPs from this server. The target server takes them over once it owns
	// the machine.
	if err := mg.networks.Release(m); err != nil {
		return err
	}
	report := &argonv1.MigrationReport{
		Id: mig.GetId(), FromServerId: mg.ServerID, ToServerId: mig.GetToServerId(), Since: mig.GetSince(),
		Progress: progressOf(sent), Downtime: durationpb.New(sent.Downtime), Paused: timestamppb.New(paused),
	}
	return mg.handOver(ctx, m, report)
}

// switchOver detaches the disks of a paused guest, and sends the rest of its state. The target attaches the disks
// once it owns the machine.
func (mg *migrations) switchOver(
	ctx context.Context, m *catalogv1.Machine, g *guest, migrator hypervisor.Migrator,
) (sent hypervisor.Transfer, err error) {
	notePause := func() { g.status.State, g.statusSince = hypervisor.Switchover, mg.Now() }
	if err := mg.table.enter(ctx, g, disksReleased, "", notePause); err != nil {
		return sent, err
	}
	if err := mg.volumes.AwaitDetached(ctx, m.GetSpec().GetVolumeIds()); err != nil {
		return sent, err
	}
	if sent, err = migrator.Finish(ctx); err == nil {
		mg.table.update(func() { g.status.State = hypervisor.Migrated })
	}
	return sent, err
}

// handOver assigns the machine to the guest on the target server. Until that catalog write commits,
// the source guest owns the machine and neither guest runs. handOver retries until it knows whether
// the write committed. If ctx is done first, only the machine's record shows the outcome.
func (mg *migrations) handOver(ctx context.Context, m *catalogv1.Machine, report *argonv1.MigrationReport) error {
	mig := m.GetAssignment().GetMigration()
	for {
		bounded, cancel := reconcile.WriteContext(ctx, mg.Store)
		_, err := mg.Store.Machines.Update(bounded, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
			if last := now.GetAssignment().GetLastMigration(); last.GetId() == report.GetId() && last.GetFailure() == "" {
				return catalog.ErrUnchanged // An earlier attempt was committed.
			}
			if !mg.stillCurrent(now, m) || now.GetAssignment().GetMigration().GetCancel() || !record.ToRun(now) {
				return reconcile.ErrStale
			}
			report.Ended = timestamppb.New(mg.Now())
			record.HandOver(now, report)
			return nil
		})
		cancel()
		switch {
		case err == nil:
			mg.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-migrated",
				fmt.Sprintf("migrated to %s", mg.serverName(mig.GetToServerId()))))
			return nil
		case errors.Is(err, reconcile.ErrStale), errors.Is(err, catalog.ErrNotFound):
			return reconcile.ErrStale
		}
		mg.Log.Warn("migration handover outcome unknown; machine stays paused until the catalog responds",
			"machine", m.GetMeta().GetName(), "err", err)
		if err := backoff.Sleep(ctx, handOverPause); err != nil {
			return err
		}
	}
}

// stillCurrent reports whether the machine's assignment and migration are unchanged. It compares
// the machine's latest record (the first argument) with the record on which the current step was
// based (the second argument).
func (mg *migrations) stillCurrent(now, decided *catalogv1.Machine) bool {
	return reconcile.AssignedAt(now, mg.ServerID, decided.GetAssignment().GetEpoch()) &&
		now.GetAssignment().GetMigration() != nil &&
		now.GetAssignment().GetMigration().GetId() == decided.GetAssignment().GetMigration().GetId()
}

// serverName returns a server's name, or its ID if the server is unknown.
func (mg *migrations) serverName(id string) string {
	return cmp.Or(mg.View.State().Servers.Get(id).GetMeta().GetName(), id)
}

// abort ends a migration and leaves the guest on this server. It first removes the migration from
// the machine's record, so that the handover can no longer commit.
func (mg *migrations) abort(ctx context.Context, m *catalogv1.Machine, g *guest, why string) error {
	// Finish the abort even if the daemon is shutting down.
	ctx = context.WithoutCancel(ctx)
	if g != nil && g.handle != nil && !chans.IsClosed(g.handle.Done()) {
		bounded, cancel := context.WithTimeout(ctx, stopSendingTimeout)
		defer cancel()
		if err := mg.stopSending(bounded, g); err != nil && !chans.IsClosed(g.handle.Done()) {
			return fmt.Errorf("cancel outgoing migration: %w", err)
		}
	}
	if err := mg.recordFailure(ctx, m, why); err != nil {
		return err // The disks stay detached until the view shows which server owns the machine.
	}
	mg.table.update(func() {
		if g != nil {
			_ = mg.table.transition(g, migrationAborted, "")
		}
	})
	return nil
}

// stopSending cancels a guest's outgoing transfer so that the guest runs again. It also refreshes
// the guest's status, because the next migration may start before the next poll.
func (mg *migrations) stopSending(ctx context.Context, g *guest) error {
	if err := g.cancelTransfer(ctx); err != nil {
		return err
	}
	return mg.table.refreshStatus(ctx, g)
}

// cancelTransfer cancels the guest's outgoing transfer, if there is one.
func (g *guest) cancelTransfer(ctx context.Context) error {
	if migrator, ok := g.handle.(hypervisor.Migrator); ok {
		return migrator.StopSending(ctx)
	}
	return nil
}

// recordFailure removes the migration from the machine's record and stores the reason for its
// failure. It returns reconcile.ErrStale if the migration has already ended, possibly with a handover.
func (mg *migrations) recordFailure(ctx context.Context, m *catalogv1.Machine, why string) error {
	ctx, cancel := reconcile.WriteContext(ctx, mg.Store)
	defer cancel()
	mig := m.GetAssignment().GetMigration()
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
		if now.GetAssignment().GetMigration() == nil || now.GetAssignment().GetMigration().GetId() != mig.GetId() {
			return reconcile.ErrStale
		}
		// The target server also calls this method, so the source may not be this server.
		source := mg.View.State().Servers.Get(now.GetAssignment().GetServerId())
		workload.EndMigration(now.Assignment, source, mg.Now(), why)
		return nil
	})
	if err != nil {
		return reconcile.UpdateError("save the migration failure in the catalog", err)
	}
	mg.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-migration-failed",
		fmt.Sprintf("migration to %s failed: %s", mg.serverName(mig.GetToServerId()), why)))
	return nil
}

// reportProgress returns a callback that records transfer progress at most once per
// transferProgressInterval, and a function that stops the recording.
func (mg *migrations) reportProgress(ctx context.Context, m *catalogv1.Machine) (report func(hypervisor.Transfer), stop func()) {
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
			if backoff.Sleep(ctx, transferProgressInterval) != nil {
				return
			}
		}
	})
	report = func(t hypervisor.Transfer) {
		select {
		case <-latest:
		default:
		}
		latest <- t // This is the only sender, so it cannot block.
	}
	return report, func() {
		cancel()
		wg.Wait()
	}
}

func (mg *migrations) recordProgress(ctx context.Context, m *catalogv1.Machine, t hypervisor.Transfer) {
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
		if !mg.stillCurrent(now, m) {
			return reconcile.ErrStale
		}
		now.Assignment.Migration.Progress = progressOf(t)
		return nil
	})
	if err != nil && ctx.Err() == nil && !errors.Is(err, reconcile.ErrStale) {
		mg.Log.Debug("failed to record migration progress", "machine", m.GetMeta().GetName(), "err", err)
	}
}

func progressOf(t hypervisor.Transfer) *argonv1.MigrationProgress {
	return &argonv1.MigrationProgress{
		TransferredBytes: t.SentBytes, RemainingBytes: t.RemainingBytes, TotalBytes: t.TotalBytes,
		ExpectedDowntime: durationpb.New(t.Downtime), Passes: uint32(t.Passes), ThrottlePercent: uint32(t.Throttle),
	}
}

// receive creates a guest that waits for the incoming migration. If that fails, the machine stays
// on the source server.
func (mg *migrations) receive(ctx context.Context, m *catalogv1.Machine) error {
	id, epoch := m.GetMeta().GetId(), m.GetAssignment().GetMigration().GetEpoch()
	accel := driverAcceleration(m.GetStatus().GetAcceleration())
	g := newGuest(GuestID(id, epoch), mg.drivers.For(kindOf(accel)), guestSeen{
		epoch: epoch, acceleration: accel,
		limits: limitsSeen{unknown: limitsOf(m) != hypervisor.Limits{}},
	})
	spec, err := mg.launcher.spec(ctx, record.AsStarted(m), g)
	defer closeDevices(spec.Networks...)
	if err == nil {
		spec.Machine = m.GetStatus().GetMachineType()
		var receiver hypervisor.Receiver
		if receiver, err = hypervisor.As[hypervisor.Receiver](g.driver); err == nil {
			g.handle, err = receiver.Receive(ctx, spec)
		}
	}
	if err == nil {
		mg.table.markAdopted(ctx, g, g.handle, hypervisor.Status{State: hypervisor.Receiving})
		mg.table.update(func() {
			_ = mg.table.transition(g, receiveBegan, "")
			mg.table.machine(id).guests[epoch] = g
		})
		return mg.announceReceiver(ctx, m)
	}
	mg.launcher.cleanUp(g)
	if ctx.Err() != nil || errors.Is(err, reconcile.ErrStale) {
		return err
	}
	return mg.recordFailure(ctx, m, fmt.Sprintf("server %s cannot run the machine: %v", mg.serverName(mg.ServerID), err))
}

// announceReceiver records that the target guest is waiting, which lets the source start sending.
func (mg *migrations) announceReceiver(ctx context.Context, m *catalogv1.Machine) error {
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
		mig := now.GetAssignment().GetMigration()
		if mig == nil || mig.GetId() != m.GetAssignment().GetMigration().GetId() || mig.GetPhase() != preparing {
			return reconcile.ErrStale
		}
		mig.Phase = copying
		return nil
	})
	return reconcile.UpdateError("mark the migration's target guest as ready in the catalog", err)
}

// resumeGuest resumes a guest that a migration left paused.
func (mg *migrations) resumeGuest(ctx context.Context, g *guest) error {
	ctx, cancel := withHypervisorTimeout(ctx, mg.Tick)
	defer cancel()
	if err := g.cancelTransfer(ctx); err != nil {
		return fmt.Errorf("resume guest %s after migration: %w", g.id, err)
	}
	status, err := g.handle.Status(ctx)
	if err == nil && status.State != hypervisor.Running && status.State != hypervisor.ShutDown {
		err, status = g.resume(ctx, guestPause{}), hypervisor.Status{State: hypervisor.Running}
	}
	if err != nil {
		return fmt.Errorf("resume guest %s after migration: %w", g.id, err)
	}
	at := mg.Now()
	mg.table.update(func() {
		g.resumedAfterMigration = at
		g.setStatus(status, at)
		_ = mg.table.transition(g, guestResumed, "")
	})
	return nil
}

// planArrival plans a job that records when a machine resumed after migrating to this server.
func (p *Pass) planArrival(id string, m *catalogv1.Machine, local *machine) {
	rc, g := p.rc, local.guests[m.GetAssignment().GetEpoch()]
	if g == nil || !justArrived(m, rc.ServerID, g.guestSeen) {
		return
	}
	// The servers' clocks may differ, so this server contributes only a duration. That is unknown if the daemon
	// has restarted since the resume.
	at := m.GetAssignment().GetLastMigration().GetEnded().AsTime()
	if !g.resumedAfterMigration.IsZero() {
		at = at.Add(g.resumedAfterMigration.Sub(local.assignedAt))
	}
	p.plan.Add("arrival/"+id, reconcile.Job{
		Step: "record", Run: func(ctx context.Context) error { return rc.migrations.recordArrival(ctx, m, at) },
	})
}

func (mg *migrations) recordArrival(ctx context.Context, m *catalogv1.Machine, at time.Time) error {
	_, err := mg.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
		last := now.GetAssignment().GetLastMigration()
		if last.GetId() != m.GetAssignment().GetLastMigration().GetId() || last.GetResumed() != nil {
			return reconcile.ErrStale
		}
		last.Resumed = timestamppb.New(at)
		return nil
	})
	return reconcile.UpdateError("save the guest's resume time in the catalog", err)
}

const (
	// handOverPause is the delay between attempts to commit a handover.
	handOverPause = 50 * time.Millisecond
	// transferProgressInterval is how often transfer progress is recorded.
	transferProgressInterval = time.Second
	// stopSendingTimeout bounds one attempt to cancel a transfer.
	stopSendingTimeout = 15 * time.Second
)
