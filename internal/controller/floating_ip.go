package controller

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file ends the pending releases of floating IPs that their servers cannot acknowledge
// (docs/decisions/0085), and unassigns the floating IPs of deleted instances.

// floatingIPs plans the floating IPs that are changing servers or being removed. They are few, so
// every plan covers them. st must not include this plan's actions, because a failover that is only
// planned proves nothing about the old server.
func (p *Planner) floatingIPs(st *catalog.State) {
	for a := range st.FloatingIPsUnsettled() {
		p.about(catalog.Ref{Kind: catalog.KindFloatingIP, ID: a.GetMeta().GetId()}, func() { p.floatingIP(st, a) })
	}
}

func (p *Planner) floatingIP(st *catalog.State, a *catalogv1.FloatingIP) {
	next, name := proto.CloneOf(a), a.GetMeta().GetName()
	next.PendingReleases = slices.DeleteFunc(next.PendingReleases, func(r *catalogv1.FloatingIPRelease) bool { return p.fenced(st, r) })
	switch left := len(next.GetPendingReleases()); {
	case left == 0 && a.GetRemoving():
		p.act(Action{Why: "floating IP " + name + " removed", Delete: []proto.Message{a}})
	case left < len(a.GetPendingReleases()):
		p.act(Action{Why: "floating IP " + name + " is released by a fenced server", Put: []proto.Message{next}})
	}
}

// fenced reports whether the server of a pending release can no longer answer for the address. A
// server without a lease answers only under the permit of the earlier target, and that machine
// leaves the server only when its permit has ended or an operator has confirmed that the server is
// off. A removed server counts as confirmed.
func (p *Planner) fenced(st *catalog.State, r *catalogv1.FloatingIPRelease) bool {
	id, on := r.GetServerId(), st.Machines.Get(r.GetMachineId()).GetAssignment()
	_, unknown := st.Damaged[catalog.Ref{Kind: catalog.KindMachine, ID: r.GetMachineId()}]
	mayRun := unknown || on.GetServerId() == id || on.GetFormerServerId() == id
	return (!mayRun || !st.Servers.Has(id)) && p.lost(id)
}

// unassignFloatingIPs extends the action that deletes m. The API refuses to remove the target of a floating IP,
// but an instance also goes when its server leaves or its job runs again. The floating IP keeps its address.
func unassignFloatingIPs(st *catalog.State, m *catalogv1.Machine, deletion *Action) {
	for a := range st.FloatingIPsOf(m.GetMeta().GetId()) {
		next := proto.CloneOf(a)
		next.Spec.To.MachineId = ""
		message := "floating IP " + a.GetMeta().GetName() + " has no target now: assign it to another machine"
		e := record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "floating-ip-unassigned", message)
		deletion.Put, deletion.Events = append(deletion.Put, next), append(deletion.Events, e)
	}
}
