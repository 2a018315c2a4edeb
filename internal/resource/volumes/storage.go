package volumes

import (
	"fmt"
	"maps"
	"slices"

	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// This file manages the placement constraints of volumes.

// SetStorage sets a volume's placement constraints. It fails if too few servers satisfy them.
func SetStorage(st *catalog.State, v *catalogv1.Volume, want *argonv1.Storage) error {
	if v.Storage = nil; proto.Size(want) == 0 {
		return nil
	}
	const what = "set placement constraints"
	if err := requireCapability(v, driver.Of(v).DataDisks || !driver.MirrorOnly(want), what); err != nil {
		return err
	}
	if err := resource.CheckEncryptionSupported(st); err != nil && want.GetEncrypted() {
		return err
	}
	if err := checkSatisfiable(st, v, want); err != nil {
		return err
	}
	v.Storage = want
	return checkNotMoving(v, what)
}

func errStoreNotEncrypted(volume, store string) error {
	return resource.Errorf(resource.ReasonUnsuitable, "volume %s requires encryption, but store %s is not encrypted", volume, store)
}

// checkSatisfiable returns an error unless a volume's store has enough disks that satisfy the constraints.
func checkSatisfiable(st *catalog.State, v *catalogv1.Volume, want *argonv1.Storage) error {
	if record.External(v) {
		if !driver.StoreEncrypted(catalog.Named(&st.Stores, v.GetStoreName())) {
			return errStoreNotEncrypted(v.GetMeta().GetName(), v.GetStoreName())
		}
		return nil
	}
	suits := func(d *argonv1.Disk) bool {
		return record.AcceptsReplicas(d, want) && (driver.Of(v).DataDisks || record.DiskName(d) == record.MainDisk)
	}
	is, suit, classes := subject(v.GetMeta()), 0, map[string]bool{"": true}
	for s := range st.Servers.Values() {
		for _, d := range s.GetDisks() {
			classes[d.GetClass()] = true
		}
		reachable := driver.Home(v) == "" || driver.Home(v) == s.GetMeta().GetId()
		if reachable && record.HasRole(s, record.RoleStore) && record.MayHold(s, want) && record.AnyDisk(s, suits) {
			suit++
		}
	}
	switch {
	case !classes[want.GetClass()]:
		return resource.Errorf(resource.ReasonInvalid, "%s: no disk has class %.60q", is, want.GetClass()).
			Suggest(resource.Remedy(resource.ActionList, "disk", ""))
	case suit < int(v.GetDesiredReplicas()):
		needs := "the requested labels and disk class"
		switch {
		case want.GetEncrypted() && driver.Of(v).DataDisks:
			needs = "a suitable encrypted disk, which an administrator can add"
		case want.GetEncrypted():
			needs = "an encrypted data directory"
		}
		return resource.Errorf(resource.ReasonNoCapacity, "%s needs %s with %s, but the cluster has %d",
			is, english.Plural(int(v.GetDesiredReplicas()), "server", ""), needs, suit).
			Suggest(resource.Remedy(resource.ActionList, "disk", ""))
	}
	return nil
}

// planStorage changes a volume's placement constraints. It fails if the volume's replicas could not
// be moved to satisfy the new constraints. Derived volumes, such as clones, inherit the change.
// Their modified records are added to the Drafts argument.
func planStorage(st *catalog.State, v *catalogv1.Volume, want *argonv1.Storage, others Drafts) error {
	was := v.GetStorage().GetServerLabels()
	if err := SetStorage(st, v, want); err != nil {
		return err
	}
	is, after := subject(v.GetMeta()), st.Clone()
	for _, descendant := range descendants(st, v) {
		next, own := inheritStorage(descendant.GetStorage(), was, want.GetServerLabels())
		if own != "" {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s: volume %s shares its data and is constrained to %s: change that constraint first, or remove that volume",
				is, descendant.GetMeta().GetName(), own)
		}
		next.Encrypted = next.GetEncrypted() || want.GetEncrypted()
		if proto.Equal(driver.Constraints(next), driver.Constraints(descendant.GetStorage())) {
			continue
		}
		if err := SetStorage(st, others.of(descendant), next); err != nil {
			return fmt.Errorf("%s: cannot apply the placement to its clones, which must move with it: %w", is, err)
		}
		after.Volumes.Put(descendant.GetMeta().GetId(), others.of(descendant))
	}
	if why := driver.CloneBlocker(after, v); why != nil {
		return resource.Errorf(resource.ReasonInUse, "%s: %s", is, why.GetText()).Suggest(why.GetRemedies()...)
	}
	return nil
}

// descendants returns the volumes that contain v's data: its clones, their clones recursively, and
// the memory volumes of their checkpoints.
func descendants(st *catalog.State, v *catalogv1.Volume) (found []*catalogv1.Volume) {
	id := v.GetMeta().GetId()
	for c := range st.CheckpointsWith(id) {
		if memory := st.Volumes.Get(c.GetMemoryVolumeId()); memory != nil && c.GetMemoryVolumeId() != id && !memory.GetRemoving() {
			found = append(found, memory)
		}
	}
	for _, clone := range lineage.Clones(st, id, 0) {
		found = append(append(found, clone), descendants(st, clone)...)
	}
	return found
}

// inheritStorage returns the new placement constraints of a derived volume, such as a clone. It is
// called when the server labels that the source volume requires have changed. The two maps hold the
// source's old and new labels.
//
// No label is removed from the derived volume, because a user may have set the label there
// explicitly. If such a label conflicts with a new label, the second result holds the conflicting
// label as key=value.
func inheritStorage(has *argonv1.Storage, was, now map[string]string) (next *argonv1.Storage, own string) {
	next = &argonv1.Storage{ServerLabels: map[string]string{}}
	proto.Merge(next, has)
	for _, key := range slices.Sorted(maps.Keys(now)) {
		switch value, ok := next.GetServerLabels()[key]; {
		case !ok || value == was[key]:
			next.ServerLabels[key] = now[key]
		case value != now[key] && was[key] != now[key]:
			return nil, key + "=" + value
		}
	}
	return next, ""
}

// allowDamage lets a live restore finish although its backup is damaged.
func allowDamage(v *catalogv1.Volume) error {
	if !v.GetRestore().GetDamaged() || v.GetBackupJobId() != "" {
		return resource.Errorf(resource.ReasonUnsuitable,
			"volume %s has no live restore that is waiting for damaged data", v.GetMeta().GetName())
	}
	v.Restore.AllowDamage = true
	return nil
}

// CheckMountEncrypted returns an error if a mount asks for encryption, and would use an existing volume without it.
func CheckMountEncrypted(st *catalog.State, mount *argonv1.AppVolume) error {
	if !mount.GetStorage().GetEncrypted() {
		return nil
	}
	for v := range st.Volumes.InProject() {
		if name := v.GetMeta().GetName(); (name == mount.GetName() || appplan.MatchesVolume(mount, name)) && !v.GetStorage().GetEncrypted() {
			return resource.Invalidf("volume %s exists and does not require encryption: change the volume first", name)
		}
	}
	return nil
}
