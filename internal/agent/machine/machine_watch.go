package machine

import (
	"context"
	"errors"
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file sees guests end, and clears up after them.

// monitor polls running guests and their guest agents, and stores the results in the table.
type monitor struct {
	reconcile.Env
	table *guestTable
}

// Watch begins to watch the guests that are ours and not watched yet.
func (p *Pass) Watch(ctx context.Context) {
	for _, m := range p.rc.table.machines {
		for _, g := range m.guests {
			if g.adopted && !g.watched {
				g.watched = true
				p.rc.jobs.Go(func() { p.rc.monitor.watch(ctx, g) })
				p.rc.jobs.Go(func() { p.rc.monitor.listen(ctx, g) })
			}
		}
	}
}

// watch follows how a guest does until it is gone.
func (mon *monitor) watch(ctx context.Context, g *guest) {
	tick := time.NewTicker(mon.Tick)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.handle.Done():
			last, err := g.handle.Status(ctx)
			mon.table.note(func() {
				g.exited = true
				g.poweredOff = g.status.State == hypervisor.ShutDown || (err == nil && last.State == hypervisor.ShutDown)
			})
			return
		case <-tick.C:
			_ = mon.table.ask(ctx, g) // again at the next tick
		}
	}
}

// reap forgets a guest whose process is gone. One that powered itself off by
// its own will is wanted stopped from now on, as its user did not want it back
// at once; one that just went is started again, after pauses that grow.
func (rc *Reconciler) reap(ctx context.Context, m *argonv1.Machine, g *guest, allowed bool) error {
	byItself := reconcile.AssignedTo(m, rc.ServerID) && m.GetAssignment().GetEpoch() == g.epoch &&
		record.ToRunHere(m) && g.stop.pressedAt.IsZero() && !g.killed
	var crash string
	switch {
	case byItself && m.GetInstanceOf().GetRun() > 0:
		if err := rc.endTask(ctx, m, g); err != nil {
			return err
		}
	case byItself && g.poweredOff:
		if err := rc.stayOff(ctx, m); err != nil {
			return err
		}
	case byItself && allowed:
		if crash = "the guest's process ended unexpectedly"; record.IsContainer(m) {
			crash = "it has ended"
		}
		if how := g.handle.Ended(); how != "" {
			crash += " (" + how + ")"
		}
		rc.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-crashed", crash+"; it is started again"))
	}
	rc.launcher.clearAway(g)
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	machineID, _, _ := parseGuestID(g.id)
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

// stayOff makes a guest's own power-off the machine's wanted state.
func (rc *Reconciler) stayOff(ctx context.Context, m *argonv1.Machine) error {
	const why = "powered off from inside"
	epoch := m.GetAssignment().GetEpoch()
	_, err := rc.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(m *argonv1.Machine) error {
		if !reconcile.AssignedTo(m, rc.ServerID) || m.GetAssignment().GetEpoch() != epoch || !record.ToRunHere(m) {
			return reconcile.ErrOvertaken
		}
		m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		observation{state: stateStopping, reason: why}.apply(m, rc.ServerID, rc.Now())
		return nil
	})
	if errors.Is(err, reconcile.ErrOvertaken) || errors.Is(err, catalog.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("record that the guest powered itself off: %w", err)
	}
	rc.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-powered-off", why))
	return nil
}
