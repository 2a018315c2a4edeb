package appops

import (
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/machineops"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// guardReferences makes a transaction that writes an app conflict with concurrent changes that would
// invalidate the app's spec.
func guardReferences(st *catalog.State, g *argonv1.App, txn *catalog.Txn) {
	if !proto.Equal(g.GetSpec(), st.Apps.Get(g.GetMeta().GetId()).GetSpec()) {
		ops.GuardAppSpecs(st, txn)
	}
	holdGroupOwner(st, g, txn)
	guardImage(st, g, txn)
	machineops.GuardSecrets(st, g.GetSpec().GetTemplate(), txn)
	machineops.GuardShares(st, g.GetSpec().GetTemplate(), txn)
}

// checkNotReserved rejects a new mount of a volume that another app reserves. The volume need not exist yet.
func checkNotReserved(st *catalog.State, g *argonv1.App, volume string) error {
	if apps.Reserves(st, st.Apps.Get(g.GetMeta().GetId()), volume) {
		return nil
	}
	if owner := apps.OtherOwner(st, g, volume); owner != nil {
		return ops.Errorf(ops.ReasonInUse, "%s: volume %s belongs to %s: choose another volume",
			resourceOf(g), volume, resourceOf(owner))
	}
	return nil
}

// checkRemovedInstances rejects a spec that removes an instance to which a floating IP refers. The floating
// IP would not apply to a later instance with the same name.
func checkRemovedInstances(st *catalog.State, g *argonv1.App) error {
	old := st.Apps.Get(g.GetMeta().GetId())
	sameKind := (old.GetSpec().GetJob() == nil) == (g.GetSpec().GetJob() == nil)
	removed := map[uint32]bool{}
	for _, slot := range apps.Slots(st, old) {
		removed[slot.Number] = true
	}
	for _, slot := range apps.Slots(st, g) {
		removed[slot.Number] = !sameKind
	}
	for m := range st.InstancesOf(g.GetMeta().GetId()) {
		if !removed[m.GetInstanceOf().GetNumber()] {
			continue
		}
		is := ops.Resource{Kind: "instance", Name: m.GetMeta().GetName()}
		if err := networkops.CheckNoFloatingIPs(is, slices.Collect(st.FloatingIPsOf(m.GetMeta().GetId()))); err != nil {
			return err
		}
	}
	return nil
}
