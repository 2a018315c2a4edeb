package volumes

import (
	"cmp"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// This file selects the store of a new volume, and starts and cancels moves between stores.

// selectStore resolves the store of a new volume, and leaves only constraints in want.Storage.
func selectStore(st *catalog.State, txn *catalog.Txn, want *CreateOptions) error {
	want.Storage = driver.WithProjectRules(st, want.Storage)
	name := want.Storage.GetStore()
	if want.Store == driver.Default || want.Store == driver.DefaultLocal {
		name = cmp.Or(name, record.FormatEnum(want.Store))
	}
	if parent, isClone := resource.ByName(&st.Volumes, want.Parent); isClone {
		if name = cmp.Or(name, driver.StoreName(parent)); name != driver.StoreName(parent) && name != driver.LocalName {
			return resource.Invalidf("volume %s: a clone starts in the store of its snapshot, %s: create it there, and then move it",
				want.Name, driver.StoreName(parent))
		}
		if want.Storage.GetEncrypted() && !parent.GetStorage().GetEncrypted() {
			return resource.Invalidf("volume %s: a clone starts on the disks of volume %s, which must require encryption first",
				want.Name, want.Parent)
		}
		if slices.ContainsFunc(parent.GetReplicas(), func(r *argonv1.Replica) bool { return driver.Exposed(st, parent, r) }) {
			return resource.Errorf(resource.ReasonBusy, "volume %s: volume %s is still moving to encrypted disks: try again",
				want.Name, want.Parent)
		}
	}
	name = cmp.Or(name, driver.SelectStore(st, want.Storage, want.Replicas))
	engine, recordName := driver.Engine(name)
	if want.Store != argonv1.VolumeStore_VOLUME_STORE_UNSPECIFIED && want.Store != engine {
		return resource.Invalidf("volume %s: store %s is not a %s store", want.Name, name, record.FormatEnum(want.Store))
	}
	want.Store, want.storeName, want.Storage = engine, recordName, driver.Constraints(want.Storage)
	return claimStore(st, txn, want.Name, recordName, want.Replicas, want.Storage)
}

// claimStore checks that the named Store can take a volume with the given options. If txn is not nil,
// it then conflicts with the store's removal. An empty name stands for a built-in store.
func claimStore(st *catalog.State, txn *catalog.Txn, volume, name string, replicas uint32, constraints *argonv1.Storage) error {
	if name == "" {
		return nil
	}
	store, ok := resource.ByName(&st.Stores, name)
	is := resource.Object{Kind: catalog.KindStore, Name: name}
	switch status := store.GetStatus(); {
	case !ok:
		return resource.NotFound(catalog.KindStore, name)
	case replicas != 0 || driver.MirrorOnly(constraints):
		return resource.Invalidf("volume %s: a replica count, a disk class and server labels apply only to the mirror; "+
			"Ceph places the data of store %s",
			volume, name)
	case constraints.GetEncrypted() && !driver.StoreEncrypted(store):
		return errStoreNotEncrypted(volume, name)
	case store.GetRemoving():
		return resource.Errorf(resource.ReasonBeingRemoved, "volume %s: %s is being removed", volume, is)
	case store.GetDeployment() != nil && !store.GetDeployment().GetCreated():
		return resource.Errorf(resource.ReasonBusy, "volume %s: %s is still being deployed: try again", volume, is)
	case status.GetFull():
		return resource.Errorf(resource.ReasonNoCapacity, "volume %s: %s", volume, record.StoreFull(name))
	case status.GetHealth() == argonv1.StoreHealth_STORE_HEALTH_UNAVAILABLE:
		return resource.Errorf(resource.ReasonUnsuitable, "volume %s: %s is unavailable: %s", volume, is, status.GetDetail())
	case !slices.ContainsFunc(slices.Collect(st.Servers.Values()), driver.HasClient):
		return resource.Errorf(resource.ReasonUnsuitable, "volume %s: no server can use %s: this requires %s",
			volume, is, driver.ClientRequirement)
	}
	if txn != nil {
		txn.Touch(store)
	}
	return nil
}

// CheckAppVolume returns an error if the controller could not create the volume that an entry in an
// app's spec describes.
func CheckAppVolume(st *catalog.State, want *argonv1.AppVolume) error {
	v := appplan.NewVolume(st, want, 1)
	if store := want.GetStorage().GetStore(); store != "" && want.GetLocal() != (store == driver.LocalName) {
		return resource.Invalidf("volume %s: request a local volume with the option local, and without a store", want.GetName())
	}
	if err := claimStore(st, nil, want.GetName(), v.GetStoreName(), want.GetReplicas(), v.GetStorage()); err != nil {
		return err
	}
	return SetStorage(st, v, v.GetStorage())
}

// CancelMove discards the target of a volume's move. It fails during a recovery, when the target may have the only copy.
func CancelMove(v *catalogv1.Volume, now time.Time) error {
	if v.GetRecovery() != nil {
		return resource.Errorf(resource.ReasonBusy, "cannot cancel the move: %s %s", subject(v.GetMeta()), record.AwaitsRecovery).
			Suggest(resource.Remedy(resource.ActionShow, catalog.KindVolume, v.GetMeta().GetName()))
	}
	driver.CancelMove(v, now)
	return nil
}

// planMove starts or cancels the move of a volume to the requested store.
func planMove(st *catalog.State, txn *catalog.Txn, v *catalogv1.Volume, req *argonv1.VolumeSpec, now time.Time) error {
	target, name := req.GetStorage().GetStore(), v.GetMeta().GetName()
	if m := v.GetMove(); m != nil {
		switch {
		case driver.MirrorOnly(req.GetStorage()) || req.GetReplicas() != 0 && req.GetReplicas() != v.GetDesiredReplicas():
		case target == m.GetStore():
			return nil
		case target == driver.StoreName(v):
			return CancelMove(v, now)
		}
		return checkNotMoving(v, "cannot change the move")
	}
	// A snapshot that only speeds up the next backup is not worth blocking the move.
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool {
		return s.GetBackupTargetId() != "" && len(lineage.Clones(st, v.GetMeta().GetId(), s.GetId())) == 0
	})
	_, recordName := driver.Engine(target)
	if err := checkMovable(st, v, req.GetStorage()); err != nil {
		return err
	}
	if err := claimStore(st, txn, name, recordName, req.GetReplicas(), v.GetStorage()); err != nil {
		return err
	}
	v.Move = &argonv1.VolumeMove{Store: target}
	for _, id := range usersOf(st, v) {
		if err := driver.CheckClient(st, v, id); id != "" && err != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "cannot move: %w", err)
		}
	}
	if target != driver.MirrorName {
		return nil
	}
	var err error
	if v.DesiredReplicas, err = CheckReplicas(name, req.GetReplicas()); err != nil {
		return err
	}
	if _, err := placement.PlaceReplicas(st,
		placement.Replicas{Count: int(v.GetDesiredReplicas()), SizeBytes: v.GetSizeBytes(), Storage: v.GetStorage()}); err != nil {
		return resource.Errorf(resource.ReasonNoCapacity, "cannot move %s to the mirror: %w", subject(v.GetMeta()), err)
	}
	return nil
}

// usersOf returns the IDs of the servers that have a volume attached or are about to attach it. Some
// may be empty.
func usersOf(st *catalog.State, v *catalogv1.Volume) []string {
	a := MachineUsing(st, v).GetAssignment()
	return []string{v.GetAttachment().GetServerId(), a.GetServerId(), a.GetMigration().GetToServerId()}
}

// checkMovable returns an error if a move would lose something, or has to wait for other work.
func checkMovable(st *catalog.State, v *catalogv1.Volume, want *argonv1.Storage) error {
	const what = "cannot move"
	is := subject(v.GetMeta())
	switch {
	case driver.Of(v).Local || want.GetStore() == driver.LocalName:
		return resource.Errorf(resource.ReasonUnsuitable, "%s %s: the local store does not support moves", what, is)
	case record.IsFileServer(MachineUsing(st, v).GetSpec()) && want.GetStore() != driver.MirrorName:
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s %s: it belongs to a share, which cannot move to another store: create a share there, and copy the files",
			what, is)
	case len(v.GetSnapshots()) > 0:
		return resource.Errorf(resource.ReasonInUse,
			"%s %s: its snapshots cannot move with it: remove its snapshots and checkpoints first", what, is).
			Suggest(resource.Remedy(resource.ActionListSnapshots, "volume", is.Name))
	case want.GetEncrypted() && !v.GetStorage().GetEncrypted():
		return resource.Invalidf("%s %s: require encryption before or after the move", what, is)
	case driver.MirrorOnly(v.GetStorage()) || driver.MirrorOnly(want):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s %s: a disk class and server labels apply only within the mirror: remove them for the move", what, is)
	case record.Growing(v):
		return resource.Errorf(resource.ReasonBusy, "%s %s: it is being resized: try again", what, is)
	}
	return checkAttachable(st, v, what)
}

func checkNotMoving(v *catalogv1.Volume, what string) error {
	if v.GetMove() == nil {
		return nil
	}
	return resource.Errorf(resource.ReasonBusy, "%s: %s is moving to store %s: wait, or cancel the move by moving the volume to store %s",
		what, subject(v.GetMeta()), v.GetMove().GetStore(), driver.StoreName(v))
}
