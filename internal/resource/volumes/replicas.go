package volumes

import (
	"cmp"
	"context"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file changes the replica count of volumes. It only records the desired count. The controller
// then adds or removes replicas, and removes a replica only while enough other replicas are in
// sync.

// maxVolumesPerChange is the maximum number of volumes that one request may change, so that the
// change fits in one catalog transaction.
const maxVolumesPerChange = 900

// setReplicas sets a volume's replica count. It refuses a count that the volume's placement
// constraints cannot satisfy.
func setReplicas(st *catalog.State, v *catalogv1.Volume, replicas uint32) error {
	was := v.GetDesiredReplicas()
	if err := recordReplicas(v, replicas); err != nil || replicas <= was {
		return err
	}
	return SetStorage(st, v, v.GetStorage())
}

// recordReplicas is like setReplicas, but does not check that the replicas can be placed. The
// caller must check that.
func recordReplicas(v *catalogv1.Volume, replicas uint32) error {
	if _, err := CheckReplicas(v.GetMeta().GetName(), replicas); err != nil || replicas == v.GetDesiredReplicas() {
		return err
	}
	if err := requireCapability(v, driver.Of(v).Replication, "change the replica count"); err != nil {
		return err
	}
	if replicas < v.GetDesiredReplicas() && !record.Unwritten(v) {
		record.RequestScrub(v) // The surplus replica may have the only good copy of a page (D2).
	}
	v.DesiredReplicas = replicas
	return nil
}

// replicaWarnings warns of a replica count that exceeds the number of storage servers.
func replicaWarnings(st *catalog.State, v *catalogv1.Volume) []string {
	servers := 0
	for s := range st.Servers.Values() {
		if record.AcceptsData(s) {
			servers++
		}
	}
	if servers >= int(v.GetDesiredReplicas()) {
		return nil
	}
	return []string{fmt.Sprintf("volume %s needs %d servers for its replicas and has %d: it stays degraded until more servers join",
		v.GetMeta().GetName(), v.GetDesiredReplicas(), servers)}
}

// SetAppReplicas updates the replica counts of an app's existing volumes when the app's spec
// changes. It applies a count only if the count differs between the old and the new spec. An
// unrelated update therefore does not undo `argon volume set`.
func SetAppReplicas(ctx context.Context, w standard.Write, old, next *catalogv1.App) error {
	var changes []*argonv1.Volume
	for _, want := range appplan.DistinctVolumes(next.GetSpec().GetVolumes()) {
		i := appplan.IndexOfVolume(old.GetSpec().GetVolumes(), want)
		if i < 0 || want.GetReplicas() == 0 || want.GetReplicas() == old.GetSpec().GetVolumes()[i].GetReplicas() {
			continue
		}
		for _, v := range appVolumesOf(w.State, old, want) {
			if !v.GetRemoving() && v.GetDesiredReplicas() != want.GetReplicas() {
				meta := &argonv1.Meta{Name: v.GetMeta().GetName()}
				changes = append(changes, &argonv1.Volume{Meta: meta, Spec: &argonv1.VolumeSpec{Replicas: want.GetReplicas()}})
			}
		}
	}
	if len(changes) > maxVolumesPerChange {
		return resource.Errorf(resource.ReasonTooMany,
			"%s: cannot change the replica count of %d volumes at once (limit %d); change some volumes individually first",
			resource.Object{Kind: "app", Name: old.GetMeta().GetName()}, len(changes), maxVolumesPerChange).
			Suggest(resource.RemedyWith(resource.ActionUpdate, "volume", "", "replicas"))
	}
	for _, change := range changes {
		if _, err := w.Update(ctx, Kind(), change); err != nil {
			return err
		}
	}
	return nil
}

// appVolumesOf returns the volumes that have been created for an app's instances from one volume
// entry in the app's spec.
func appVolumesOf(st *catalog.State, app *catalogv1.App, entry *argonv1.AppVolume) (found []*catalogv1.Volume) {
	last := cmp.Or(app.GetSpec().GetInstances(), 1)
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		last = max(last, m.GetInstanceOf().GetNumber())
	}
	for n := range last {
		if v, ok := resource.ByName(&st.Volumes, appplan.VolumeName(entry, n+1)); ok {
			found = append(found, v)
		}
	}
	return found
}
