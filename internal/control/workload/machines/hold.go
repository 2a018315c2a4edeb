package machines

import (
	"cmp"
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Hold is the reason why a machine remains assigned to a server that has no lease. It ends when the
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
	// HoldPaused means that the machine is fenced, but high availability is paused.
	HoldPaused
)

// HoldOf returns the hold on a machine. A machine on a live or removed server has none.
func HoldOf(st *catalog.State, m *argonv1.Machine) Hold {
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

// Explain describes the hold on m as a sentence about its server.
func (h Hold) Explain(st *catalog.State, m *argonv1.Machine) string {
	id := m.GetAssignment().GetServerId()
	lost := fmt.Sprintf("server %s is lost", cmp.Or(st.Servers.Get(id).GetMeta().GetName(), id))
	mayRun := fmt.Sprintf("%s and may still be running %s %s", lost, record.Noun(m), m.GetMeta().GetName())
	switch h {
	case HoldStay:
		return mayRun + ", whose failover policy is stay"
	case HoldUnfenced:
		return mayRun + ", because fencing was suspended"
	case HoldPromised:
		return mayRun + ", whose in-sync replicas are all unreachable"
	case HoldPaused:
		return lost + ", and high availability is paused"
	}
	return ""
}

// mayHavePromises reports whether a machine has volumes attached on its server, and none of them has
// an in-sync replica on a live server. It includes the disks that the guest was started with,
// because the spec may have changed since.
func mayHavePromises(st *catalog.State, m *argonv1.Machine) bool {
	ids := slices.Clone(m.GetSpec().GetVolumeIds())
	for _, d := range m.GetAssignment().GetActiveHardware().GetDisks() {
		ids = append(ids, d.GetId())
	}
	attached := false
	for _, id := range ids {
		v := st.Volumes.Get(id)
		if v.GetAttachment().GetServerId() != m.GetAssignment().GetServerId() || !record.AnyInSync(v) {
			continue
		}
		if slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return record.InSync(r) && placement.Alive(st, r.GetServerId()) }) {
			return false
		}
		attached = true
	}
	return attached
}

// HasLocalVolume reports whether a machine has a volume that only one server can attach. The
// default failover policy of such a machine is to stay.
func HasLocalVolume(st *catalog.State, m *argonv1.Machine) bool {
	return slices.ContainsFunc(m.GetSpec().GetVolumeIds(), func(id string) bool { return driver.Of(st.Volumes.Get(id)).Local })
}
