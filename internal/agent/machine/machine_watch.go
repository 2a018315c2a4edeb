package machine

import (
	"context"
	"errors"
	"fmt"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file detects guest exits and cleans up after them.

// monitor polls running guests and their guest agents, and stores the results in the guestTable.
type monitor struct {
	reconcile.Env
	table *guestTable
}

// Watch starts monitoring every adopted guest that is not monitored yet.
func (p *Pass) Watch(ctx context.Context) {
	for _, m := range p.rc.table.machines {
		for _, g := range m.guests {
			if g.adopted && !g.watched {
				g.watched = true
				p.rc.jobs.Go(func() { p.rc.monitor.watch(ctx, g) })
				// The guest controls the replies of its agent. A panic ends only the polling.
				p.rc.jobs.Go(func() { _ = panics.Run(func() { p.rc.monitor.pollGuestAgent(ctx, g) }) })
			}
		}
	}
}

// watch polls a guest's status until it exits.
func (mon *monitor) watch(ctx context.Context, g *guest) {
	tick := time.NewTicker(mon.Tick)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.handle.Done():
			last, err := g.handle.Status(ctx)
			mon.table.update(func() {
				g.exited = true
				g.poweredOff = g.status.State == hypervisor.ShutDown || (err == nil && last.State == hypervisor.ShutDown)
				g.rebooted = err == nil && last.Reason == hypervisor.ByReboot
			})
			return
		case <-tick.C:
			_ = mon.table.refreshStatus(ctx, g) // The next tick retries.
		}
	}
}

// reap removes a guest whose process has exited. If the guest powered itself off, the machine's
// desired state becomes stopped, because whoever shut it down does not want it restarted. A guest
// that crashed is restarted with increasing backoff.
func (rc *Reconciler) reap(ctx context.Context, m *catalogv1.Machine, g *guest, allowed bool) error {
	unrequested := reconcile.AssignedAt(m, rc.ServerID, g.epoch) &&
		record.ToRunHere(m) && g.stop.pressedAt.IsZero() && !g.killed
	var crash string
	switch last := rc.table.statusOf(g); {
	case unrequested && (m.GetInstanceOf().GetRun() > 0 || allowed && rc.staysStopped(m, g)):
		if err := rc.recordTaskResult(ctx, m, g); err != nil {
			return err
		}
	case unrequested && g.rebooted && rc.Now().Sub(g.since) >= reconcile.FirstPause: // A faster reboot is a crash loop.
		rc.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-rebooted", "rebooted from inside"))
	case unrequested && g.poweredOff && !g.rebooted:
		e := record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-powered-off", "powered off from inside")
		if err := rc.recordStop(ctx, m, e); err != nil {
			return err
		}
	case unrequested && stopsAfterCrash(m, last):
		e := record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-crashed", describeCrash(m, g, last))
		if err := rc.recordStop(ctx, m, e); err != nil {
			return err
		}
	case unrequested && allowed:
		crash = describeCrash(m, g, last)
		rc.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-crashed", crash+"; restarting"))
	}
	rc.launcher.cleanUp(g)
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	machineID, _, _ := ParseGuestID(g.id)
	local := rc.table.machine(machineID)
	delete(local.guests, g.epoch)
	if rc.Now().Sub(g.since) >= longRun || crash == "" {
		local.crashes = 0
	}
	if crash != "" {
		local.crashes++
		local.restartAt, local.crash = rc.Now().Add(reconcile.Pause(local.crashes)), crash
	}
	return nil
}

// describeCrash explains why a guest with the given last status has exited.
func describeCrash(m *catalogv1.Machine, g *guest, last hypervisor.Status) string {
	what, how := "guest process exited unexpectedly", g.handle.ExitReason()
	switch {
	case last.State == hypervisor.Crashed:
		what, how = "guest crashed", string(last.Reason)
	case record.IsContainer(m):
		what = "container exited"
	}
	if how == "" {
		return what
	}
	return fmt.Sprintf("%s (%s)", what, how)
}

// recentCrashes returns the number of consecutive crashes, or 0 once the guest has run for longRun.
func (m *machine) recentCrashes(now time.Time) uint32 {
	if g := m.guests[m.epoch]; g != nil && g.adopted && now.Sub(g.since) >= longRun {
		return 0
	}
	return uint32(m.crashes)
}

// stopsAfterCrash reports whether a guest's last status calls for stopping its machine instead of restarting it.
func stopsAfterCrash(m *catalogv1.Machine, last hypervisor.Status) bool {
	noticed := last.Reason == hypervisor.ByPanic || last.Reason == hypervisor.ByWatchdog
	return noticed && m.GetSpec().GetModel().GetWatchdog() == argonv1.Watchdog_WATCHDOG_STOP
}

// recordStop sets a machine's desired state to stopped after its guest has ended, and emits the given event.
func (rc *Reconciler) recordStop(ctx context.Context, m *catalogv1.Machine, why *argonv1.Event) error {
	epoch := m.GetAssignment().GetEpoch()
	_, err := rc.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		if !reconcile.AssignedAt(m, rc.ServerID, epoch) || !record.ToRunHere(m) {
			return reconcile.ErrStale
		}
		m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		observation{state: stateStopping, reason: why.GetMessage()}.apply(m, rc.ServerID, rc.Now())
		return nil
	})
	if errors.Is(err, reconcile.ErrStale) || errors.Is(err, catalog.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("save the guest's stop in the catalog: %w", err)
	}
	rc.Emit(ctx, why)
	return nil
}
