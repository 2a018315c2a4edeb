package machine

import (
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Pass holds the Reconciler's state for one of the agent's reconcile passes. It holds the
// Reconciler's lock from BeginPass to End.
type Pass struct {
	rc      *Reconciler
	plan    *reconcile.Plan
	volumes VolumeStates
	images  ImageStates
	// starts holds the start jobs that are subject to the start limit, by machine ID.
	starts map[string]reconcile.Job
}

// BeginPass locks the Reconciler until End. See package agent for the lock order.
func (rc *Reconciler) BeginPass(plan *reconcile.Plan) *Pass {
	rc.table.mu.Lock()
	return &Pass{rc: rc, plan: plan, starts: map[string]reconcile.Job{}}
}

// End unlocks the Reconciler.
func (p *Pass) End() { p.rc.table.mu.Unlock() }

// DesiredState returns the catalog state that all reconcilers must use in this pass. Normally that
// is st itself. During a cluster shutdown or after a call to ShutDown, it is a copy of st in which
// the machines that must stop have been asked to move off this server.
func (p *Pass) DesiredState(st *catalog.State) *catalog.State {
	return withMachinesOrderedOff(st, p.rc.ServerID, p.rc.table.leaving, func(id string) bool {
		local := p.rc.table.machines[id]
		return local != nil && len(local.guests) > 0
	})
}

// Guests describes the guests on this server for the volume reconciler.
func (p *Pass) Guests() volume.Guests {
	guests := volume.Guests{Current: p.currentGuests(), HandingOver: map[string]bool{}}
	for id := range guests.Current {
		if p.rc.table.isHandingOver(id) {
			guests.HandingOver[id] = true
		}
	}
	return guests
}

// Plan adds the next jobs for each machine and checkpoint. It must be called after the volume
// reconciler has planned its jobs.
func (p *Pass) Plan(volumes VolumeStates, images ImageStates) {
	p.volumes, p.images = volumes, images
	p.planProbe()
	p.observeRecords()
	p.discardStandbys()
	p.planMachines()
	p.planCheckpoints()
}

// currentGuests returns a map with an entry for each machine that has guests on this server. The
// value is true if all of those guests belong to the machine's current assignment and may keep
// running.
func (p *Pass) currentGuests() map[string]bool {
	current := map[string]bool{}
	for id, local := range p.rc.table.machines {
		m := p.plan.State.Machines.Get(id)
		for epoch := range local.guests {
			stays := reconcile.AssignedAt(m, p.rc.ServerID, epoch)
			if before, ok := current[id]; ok {
				stays = stays && before
			}
			current[id] = stays
		}
	}
	return current
}

// serverName returns this server's name.
func (p *Pass) serverName() string {
	return p.plan.State.Servers.Get(p.rc.ServerID).GetMeta().GetName()
}
