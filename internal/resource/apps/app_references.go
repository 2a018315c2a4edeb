package apps

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// guardReferences makes a transaction that writes an app conflict with concurrent changes that would
// invalidate the app's spec.
func guardReferences(w standard.Write, old, app *catalogv1.App) {
	st, txn := w.State, w.Txn
	if !proto.Equal(app.GetSpec(), old.GetSpec()) {
		txn.Serialize(st.Revision) // Nothing claims the ports and the addresses of an app.
	}
	holdGroupOwner(st, app, txn)
	guardImage(st, app, txn)
}

// checkNotReserved rejects a new mount of a volume that another app reserves. The volume need not exist yet.
func checkNotReserved(st *catalog.State, app *catalogv1.App, volume string) error {
	if appplan.Reserves(st, st.Apps.Get(app.GetMeta().GetId()), volume) {
		return nil
	}
	if owner := appplan.OtherOwner(st, app, volume); owner != nil {
		return resource.Errorf(resource.ReasonInUse, "%s: volume %s belongs to %s: choose another volume",
			resourceOf(app), volume, resourceOf(owner))
	}
	return nil
}

// checkRemovedInstances rejects a spec that removes an instance to which a floating IP refers. The floating
// IP would not apply to a later instance with the same name.
func checkRemovedInstances(st *catalog.State, app *catalogv1.App) error {
	old := st.Apps.Get(app.GetMeta().GetId())
	sameKind := (old.GetSpec().GetJob() == nil) == (app.GetSpec().GetJob() == nil)
	removed := map[uint32]bool{}
	for _, slot := range appplan.Slots(st, old) {
		removed[slot.Number] = true
	}
	for _, slot := range appplan.Slots(st, app) {
		removed[slot.Number] = !sameKind
	}
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		if !removed[m.GetInstanceOf().GetNumber()] {
			continue
		}
		is := resource.Object{Kind: "instance", Name: m.GetMeta().GetName()}
		if err := networks.CheckNoFloatingIPs(is, slices.Collect(st.FloatingIPsOf(m.GetMeta().GetId()))); err != nil {
			return err
		}
	}
	return nil
}
