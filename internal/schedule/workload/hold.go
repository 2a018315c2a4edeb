package workload

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Hold is the reason why a machine waits for a server that has no lease. It ends when the
// server returns or an operator confirms that the server is powered off (docs/decisions/0082).
type Hold uint8

const (
	// NoHold means that the machine may fail over, stop or be removed.
	NoHold Hold = iota
	// HoldStay means that the machine's failover policy is to stay.
	HoldStay
	// HoldUnfenced means that the server had exempted the machine from fencing.
	HoldUnfenced
	// HoldPromised means that all in-sync replicas of the machine's volumes are on servers without a
	// lease. Those servers may be promising each other that no takeover happens.
	HoldPromised
	// HoldFormer is like HoldPromised, for a machine that was reassigned before the last of those
	// leases expired. The machine may still be running on its former server.
	HoldFormer
	// HoldPaused means that the machine is fenced, but high availability is paused.
	HoldPaused
)

// HoldOf returns the hold on a machine. A live or removed server causes none.
func HoldOf(st *catalog.State, m *catalogv1.Machine) Hold {
	hold := assignedHold(st, m)
	if !hold.MayRun() && absent(st, m.GetAssignment().GetFormerServerId()) && unreachable(st, guestVolumes(st, m)) {
		return HoldFormer
	}
	return hold
}

// assignedHold returns the hold that a machine's assigned server causes.
func assignedHold(st *catalog.State, m *catalogv1.Machine) Hold {
	id := m.GetAssignment().GetServerId()
	s := st.Servers.Get(id)
	_, flagUnknown := st.Damaged[catalog.Ref{Kind: catalog.KindServer, ID: id}]
	switch {
	case s == nil || placement.Alive(st, id):
		return NoHold
	case record.Stays(m):
		return HoldStay
	case record.Unfenced(s, m) || flagUnknown:
		return HoldUnfenced
	case mayHavePromises(st, m):
		return HoldPromised
	case st.Cluster.GetHaPaused() != nil && record.ToRun(m):
		return HoldPaused
	}
	return NoHold
}

// MayRun reports whether the machine may still be running.
func (h Hold) MayRun() bool { return h != NoHold && h != HoldPaused }

// ServerID returns the server for which m waits under the hold.
func (h Hold) ServerID(m *catalogv1.Machine) string {
	if h == HoldFormer {
		return m.GetAssignment().GetFormerServerId()
	}
	return m.GetAssignment().GetServerId()
}

// Explain describes the hold on m as a sentence about its server.
func (h Hold) Explain(st *catalog.State, m *catalogv1.Machine) string {
	id := h.ServerID(m)
	lost := fmt.Sprintf("server %s is lost", cmp.Or(st.Servers.Get(id).GetMeta().GetName(), id))
	mayRun := fmt.Sprintf("%s and may still be running %s %s", lost, record.Noun(m), m.GetMeta().GetName())
	switch h {
	case HoldStay:
		return mayRun + ", whose failover policy is stay"
	case HoldUnfenced:
		return mayRun + ", because fencing was suspended by a pause or by its former failover policy"
	case HoldPromised, HoldFormer:
		return mayRun + ", whose in-sync replicas are all unreachable"
	case HoldPaused:
		return lost + ", and high availability is paused"
	}
	return ""
}

// mayHavePromises reports whether a machine's guest has volumes attached on its server, and none of
// them has an in-sync replica on a live server.
func mayHavePromises(st *catalog.State, m *catalogv1.Machine) bool {
	return unreachable(st, slices.DeleteFunc(guestVolumes(st, m), func(v *catalogv1.Volume) bool {
		return v.GetAttachment().GetServerId() != m.GetAssignment().GetServerId()
	}))
}

// PromisedServer returns the ID of a server without a lease on which a guest of m may be running on
// its replicas' promises, or "" if there is none. Unless m has a hold, those promises end within one
// lease TTL of the server's loss.
func PromisedServer(st *catalog.State, m *catalogv1.Machine) string {
	a := m.GetAssignment()
	if absent(st, a.GetFormerServerId()) {
		return a.GetFormerServerId()
	}
	attached := func(v *catalogv1.Volume) bool { return v.GetAttachment().GetServerId() == a.GetServerId() }
	if absent(st, a.GetServerId()) && slices.ContainsFunc(guestVolumes(st, m), attached) {
		return a.GetServerId()
	}
	return ""
}

// LeftOn yields the machines that are assigned to a server or are still failing over from it. The
// cost is linear in the number of machines in the cluster.
func LeftOn(st *catalog.State, serverID string) iter.Seq[*catalogv1.Machine] {
	return func(yield func(*catalogv1.Machine) bool) {
		for m := range st.Machines.Values() {
			if a := m.GetAssignment(); (a.GetServerId() == serverID || a.GetFormerServerId() == serverID) && !yield(m) {
				return
			}
		}
	}
}

// KeepsVolume reports whether m's next guest uses a volume of its latest guest. Such a guest waits
// for the former guest's promises when it takes the volume over.
func KeepsVolume(st *catalog.State, m *catalogv1.Machine) bool {
	next := record.DesiredDisks(m)
	return slices.ContainsFunc(guestVolumes(st, m), func(v *catalogv1.Volume) bool { return slices.Contains(next, v.GetMeta().GetId()) })
}

// guestVolumes returns the volumes of a machine's latest guest that have an in-sync replica.
func guestVolumes(st *catalog.State, m *catalogv1.Machine) (volumes []*catalogv1.Volume) {
	add := func(id string) {
		if v := st.Volumes.Get(id); record.AnyInSync(v) && !record.External(v) {
			volumes = append(volumes, v)
		}
	}
	disks := m.GetAssignment().GetActiveHardware().GetDisks()
	for _, d := range disks {
		add(d.GetId())
	}
	if len(disks) == 0 {
		for _, id := range m.GetSpec().GetVolumeIds() {
			add(id)
		}
	}
	return volumes
}

// absent reports whether a server belongs to the cluster and has no lease.
func absent(st *catalog.State, serverID string) bool {
	return st.Servers.Has(serverID) && !placement.Alive(st, serverID)
}

// unreachable reports whether there are volumes, and none has an in-sync replica on a live server.
func unreachable(st *catalog.State, volumes []*catalogv1.Volume) bool {
	live := func(r *argonv1.Replica) bool { return record.InSync(r) && placement.Alive(st, r.GetServerId()) }
	return len(volumes) > 0 && !slices.ContainsFunc(volumes, func(v *catalogv1.Volume) bool {
		return slices.ContainsFunc(v.GetReplicas(), live)
	})
}

// HasLocalVolume reports whether a machine has a volume that only one server can attach. The
// default failover policy of such a machine is to stay.
func HasLocalVolume(st *catalog.State, m *catalogv1.Machine) bool {
	return slices.ContainsFunc(m.GetSpec().GetVolumeIds(), func(id string) bool { return driver.Of(st.Volumes.Get(id)).Local })
}
