package machine

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file keeps the standbys of fault-tolerant machines that run on other servers, and continues their guests.

// standby is a copy of a guest in this daemon's memory.
type standby struct {
	*faulttolerance.Standby
	machineID string
	// revision is a revision of the catalog that names the standby.
	revision int64
}

// AcceptStandby creates the standby with the given ID, if the catalog has assigned it to this server and its machine to the server
// from. It returns the function that receives the stream.
func (rc *Reconciler) AcceptStandby(ctx context.Context, from, id string) (func(context.Context, net.Conn) error, error) {
	if err := rc.View.Sync(ctx); err != nil {
		return nil, fmt.Errorf("look up standby %q: %w", id, err)
	}
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	st := rc.View.State()
	m := findStandby(st, rc.ServerID, id)
	if !reconcile.AssignedTo(m, from) || record.StandbyOf(m).GetPhase() != record.StandbyNamed || rc.table.standbys[id] != nil {
		return nil, fmt.Errorf("standby %q is not expecting a stream from server %s", id, from)
	}
	h := record.EffectiveHardware(m)
	copied, err := faulttolerance.NewStandby(commit.Limits{
		MemoryBytes: int64(h.GetMemoryBytes()), DeviceBytes: hypervisor.MaxDeviceBytes, Disks: len(h.GetDisks()),
		BufferBytes: int64(hardware.StandbyBufferBytes(h.GetCpus(), h.GetMemoryBytes())),
	})
	if err != nil {
		return nil, err
	}
	rc.table.standbys[id] = &standby{Standby: copied, machineID: m.GetMeta().GetId(), revision: st.Revision}
	return copied.Serve, nil
}

func findStandby(st *catalog.State, serverID, id string) *catalogv1.Machine {
	for m := range st.MachinesWithStandbyOn(serverID) {
		if record.StandbyOf(m).GetId() == id {
			return m
		}
	}
	return nil
}

// discardStandbys frees the standbys that the catalog no longer names.
func (p *Pass) discardStandbys() {
	for id, s := range p.rc.table.standbys {
		if st := p.plan.State; st.Revision >= s.revision && record.StandbyOf(st.Machines.Get(s.machineID)).GetId() != id {
			p.plan.Add("discard/"+id, reconcile.Job{Step: "discard", Run: func(context.Context) error {
				if s := p.rc.table.takeStandby(id); s != nil {
					s.Close()
				}
				return nil
			}})
		}
	}
}

// takeStandby removes a standby from the table, and returns it or nil.
func (t *guestTable) takeStandby(id string) *standby {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.standbys[id]
	delete(t.standbys, id)
	return s
}

// CloseStandbys frees all standbys. Call it after the last pass.
func (rc *Reconciler) CloseStandbys() {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	for _, s := range rc.table.standbys {
		s.Close()
	}
	clear(rc.table.standbys)
}

// takeOver continues a guest from its standby. If that fails, the machine boots instead.
func (pr *protector) takeOver(ctx context.Context, m *catalogv1.Machine) error {
	id, epoch, began := m.GetMeta().GetId(), m.GetAssignment().GetEpoch(), pr.Now()
	accel := driverAcceleration(record.StandbyOf(m).GetAcceleration())
	g := newGuest(GuestID(id, epoch), pr.drivers.For(kindOf(accel)), guestSeen{
		epoch: epoch, acceleration: accel, limits: limitsSeen{unknown: limitsOf(m) != hypervisor.Limits{}},
	})
	if err := pr.continueGuest(ctx, m, g); err != nil {
		pr.launcher.cleanUp(g)
		if failed := pr.remove(ctx, m, "its standby could not take over", true); failed != nil {
			return errors.Join(err, failed)
		}
		pr.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-not-continued", err.Error()+"; booting instead"))
		return nil
	}
	// The volumes are attached, so no former guest runs, and the supervisor has started this guest under the server's lease.
	status := hypervisor.Status{State: hypervisor.Running}
	if err := g.resume(ctx, guestPause{}); err != nil { // Even a paused machine must run once; see staysPaused.
		status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest} // A later pass resumes it.
	}
	took := pr.Now().Sub(began).Round(time.Millisecond)
	pr.table.markAdopted(ctx, g, g.handle, status)
	pr.table.addStarted(id, g)
	pr.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-continued",
		fmt.Sprintf("continued without a reboot; loading the guest took %v", took)))
	return nil
}

// continueGuest rolls a machine's volumes back to the standby's checkpoint, and creates a paused guest from it.
func (pr *protector) continueGuest(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	s := pr.table.takeStandby(record.StandbyOf(m).GetId())
	if s == nil {
		return errors.New("the standby was lost in a restart of its server")
	}
	defer s.Close()
	continuer, err := hypervisor.As[hypervisor.Continuer](g.driver)
	if err != nil {
		return err
	}
	disks, err := pr.devices(m)
	if err != nil {
		return err
	}
	state, err := s.TakeOver(ctx, disks)
	if err != nil {
		return err
	}
	spec, err := pr.launcher.spec(ctx, record.AsStarted(m), g)
	defer closeDevices(spec.Networks...)
	if err != nil {
		return err
	}
	spec.Machine = record.StandbyOf(m).GetMachineType()
	g.handle, err = continuer.Continue(ctx, spec, state)
	return err
}
