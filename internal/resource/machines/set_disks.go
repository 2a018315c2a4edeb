package machines

import (
	"cmp"
	"context"
	"maps"
	"path"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file changes the disks of a machine.

// keepVolumes is the part of keepSettings for the fields that describe the volumes of the stored machine m. Sizes are
// minimums, because the volumes can also be grown directly.
func keepVolumes(st *catalog.State, m *catalogv1.Machine, had, s *argonv1.MachineSpec) {
	if disk := sizedDisk(st, m); s.GetDiskBytes() <= max(disk.GetSizeBytes(), had.GetDiskBytes()) {
		s.DiskBytes = had.GetDiskBytes()
	}
	if s.GetReplicas() == 0 || s.GetReplicas() == driver.ReplicasOf(sizedDisk(st, m)) {
		s.Replicas = had.GetReplicas()
	}
	for _, v := range s.GetVolumes() {
		if i := appplan.IndexOfVolume(had.GetVolumes(), v); i >= 0 {
			was := had.GetVolumes()[i]
			v.SizeBytes, v.Replicas = max(v.GetSizeBytes(), was.GetSizeBytes()), cmp.Or(v.GetReplicas(), was.GetReplicas())
			v.Path, v.Local = path.Clean(v.GetPath()), v.GetLocal() || was.GetLocal()
			v.FileSystem = cmp.Or(v.GetFileSystem(), was.GetFileSystem())
			if driver.Satisfies(catalog.Named(&st.Volumes, v.GetName()), v.GetStorage()) {
				v.Storage = nil
			}
		}
	}
}

// keepDisks is the part of keepSettings for the list of disks. A list need not have the machine's own boot disk, because
// the file that created the machine must still fit it after an installation, a restore or the removal of the image.
func keepDisks(w standard.Write, m *catalogv1.Machine, had, s *argonv1.MachineSpec) {
	listed, err := resolveVolumes(w.State, m, s.GetVolumeIds())
	all, own := allDisks(w.State, m, listed), apiview.OwnDisk(w.State, m).GetMeta()
	isOwn := func(name string) bool { return name == own.GetName() || name == own.GetId() }
	omitted := slices.ContainsFunc(had.GetVolumeIds(), isOwn) &&
		!slices.ContainsFunc(slices.Concat(s.GetVolumeIds(), s.GetDetach()), isOwn)
	switch at := slices.IndexFunc(all, isOwn); {
	case err == nil && slices.Equal(all, allDisks(w.State, m, had.GetVolumeIds())): // The plan reports the error.
		s.VolumeIds = slices.Clone(had.GetVolumeIds())
	case omitted && at >= 0:
		s.VolumeIds = slices.Insert(s.VolumeIds, min(at, len(s.VolumeIds)), own.GetId())
		w.Warnf("%s keeps its boot disk %s: to detach that disk, first list it behind another one", subject(m), own.GetName())
	}
}

// sizedDisk returns the disk to which MachineSpec.disk_bytes applies.
func sizedDisk(st *catalog.State, m *catalogv1.Machine) *catalogv1.Volume {
	return cmp.Or(apiview.OwnDisk(st, m), st.Volumes.Get(cmp.Or(onlyDisks(st, m.GetSpec().GetVolumeIds())...)))
}

// resolveVolumes returns the IDs of the volumes that a spec lists.
func resolveVolumes(st *catalog.State, m *catalogv1.Machine, names []string) (ids []string, _ error) {
	for _, name := range names {
		id := name
		if v := st.Resolve(catalog.KindVolume, name); v != nil {
			id = v.GetMeta().GetId()
		} else if !slices.Contains(m.GetSpec().GetVolumeIds(), id) { // A machine that has lost a disk can still change.
			return nil, resource.NotFound(catalog.KindVolume, name)
		}
		if slices.Contains(ids, id) {
			return nil, resource.Invalidf("%s: volume %s is specified twice or is already attached", subject(m), name)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// allDisks returns the boot volume and the disks that the stored machine m has if its spec lists the given IDs. The
// volumes that a spec need not list keep their positions. Media have their own fields, and count only as the boot volume.
func allDisks(st *catalog.State, m *catalogv1.Machine, listed []string) []string {
	current, own, all := record.DesiredDisks(m), apiview.OwnDisk(st, m).GetMeta().GetId(), slices.Clone(listed)
	media := without(current, onlyDisks(st, current))
	if cmp.Or(without(current, media)...) != own {
		own = "" // It is no longer the boot disk.
	}
	dropMedia := func(ids []string) []string { return without(ids, without(media, ids[:min(1, len(ids))])) }
	for i, id := range dropMedia(current) {
		mounted := i > 0 && i <= len(m.GetSpec().GetContainer().GetMounts())
		if (id == own || mounted || slices.Contains(media, id)) && !slices.Contains(listed, id) {
			all = slices.Insert(all, min(i, len(all)), id)
		}
	}
	return dropMedia(all)
}

// diskChanges is the difference between the disks that a machine has and those in its new spec. The lists have IDs.
type diskChanges struct {
	attach, detach []string
	create         []*argonv1.NewDisk
	// order is the result of allDisks. reorders is set unless attaching and detaching lead to that order.
	order    []string
	reorders bool
}

func (d diskChanges) plugs() bool { return len(d.attach)+len(d.detach)+len(d.create) > 0 }

// without returns the IDs that are not among the others.
func without(ids, others []string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return slices.Contains(others, id) })
}

func (u update) diskChanges() (d diskChanges, _ error) {
	listed, err := resolveVolumes(u.State, u.old, u.want.GetVolumeIds())
	if err != nil {
		return d, err
	}
	current := record.DesiredDisks(u.old)
	for _, name := range u.want.GetDetach() {
		id := catalog.Named(&u.State.Volumes, name).GetMeta().GetId()
		if !slices.Contains(u.old.GetSpec().GetVolumeIds(), id) || slices.Contains(d.detach, id) {
			return d, resource.Errorf(resource.ReasonUnsuitable, "%s: volume %s is not attached", subject(u.old), name).
				Suggest(resource.Remedy(resource.ActionShow, "machine", u.old.GetMeta().GetName()))
		}
		d.detach = append(d.detach, id)
	}
	d.order, d.create = without(allDisks(u.State, u.old, listed), d.detach), u.want.GetNewDisks()
	d.attach = without(d.order, current)
	d.detach = append(d.detach, without(onlyDisks(u.State, current), slices.Concat(d.order, d.detach))...)

	returning := u.old.GetRun().GetDetaching() // Such a disk keeps its position.
	result := append(without(allDisks(u.State, u.old, u.had.GetVolumeIds()), d.detach), d.attach...)
	d.reorders = !slices.Equal(without(result, returning), without(d.order, returning))
	return d, nil
}

func (u update) setDisks(d diskChanges) error {
	m, is := u.m, subject(u.old)
	switch disks, places := len(onlyDisks(u.State, d.order))+len(d.create), hardware.MaxDisks(m.GetSpec().GetModel()); {
	case record.IsContainer(m) && (d.plugs() || d.reorders):
		return rejectSystemContainer(m, "attaching or detaching disks")
	case len(m.GetSpec().GetContainer().GetMounts()) > 0 && (len(d.detach) > 0 || d.reorders):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: the app's volume mounts cannot be changed after creation: create another machine with the same volumes", is)
	case isPlaced(m) && d.plugs() && !hardware.SupportsHotplug(m.GetSpec().GetModel()):
		return resource.Errorf(resource.ReasonRunning, "%s is running, and its hardware does not support disk hot-plug", is).
			Suggest(resource.Remedy(resource.ActionStop, "machine", is.Name))
	case isPlaced(m) && slices.Contains(d.detach, m.GetSpec().GetVolumeIds()[0]):
		return resource.Errorf(resource.ReasonRunning, "%s is running from boot volume %s, so that volume cannot be detached",
			is, u.State.Volumes.Get(m.GetSpec().GetVolumeIds()[0]).GetMeta().GetName()).
			Suggest(resource.Remedy(resource.ActionStop, "machine", is.Name))
	case disks == 0:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: cannot detach the last disk", is)
	case disks > places:
		return resource.Invalidf("%s: too many disks: %d (limit %d)", is, disks, places)
	}
	for _, id := range d.detach {
		if err := detach(u.Write, m, id); err != nil {
			return err
		}
	}
	for _, id := range d.attach {
		if err := attach(u.Write, m, u.State.Volumes.Get(id)); err != nil {
			return err
		}
	}
	if err := createDisks(u.Write, m, d.create); err != nil {
		return err
	}
	ids := m.GetSpec().GetVolumeIds()
	if places := hardware.MaxDisks(m.GetSpec().GetModel()); len(onlyDisks(u.State, ids)) > places {
		return resource.Errorf(resource.ReasonBusy, "%s has no free disk slot until the guest has released a disk", is)
	}
	if d.reorders || ids[0] != u.old.GetSpec().GetVolumeIds()[0] {
		first := append(d.order, without(onlyDisks(u.State, ids), d.order)...)
		m.Spec.VolumeIds = append(first, without(ids, first)...)
	}
	return nil
}

// release removes a volume from a machine, or asks the guest to release it.
func release(m *catalogv1.Machine, id string) {
	if !isPlaced(m) {
		m.Spec.VolumeIds = without(m.GetSpec().GetVolumeIds(), []string{id})
	} else if !slices.Contains(m.GetRun().GetDetaching(), id) {
		m.Run.Detaching = append(m.Run.Detaching, id)
	}
}

func detach(w standard.Write, m *catalogv1.Machine, id string) error {
	v := proto.CloneOf(w.State.Volumes.Get(id))
	if slices.Contains(hardware.Stores(m.GetSpec()), v.GetMedium()) {
		return resource.Errorf(resource.ReasonUnsuitable, "%s: volume %s holds the machine's %s state and cannot be detached",
			subject(m), v.GetMeta().GetName(), record.FormatEnum(v.GetMedium()))
	}
	release(m, id)
	if v.GetOwnerMachineId() == m.GetMeta().GetId() { // The volume is no longer removed with the machine.
		v.OwnerMachineId, v.Trust = "", argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
		w.Txn.Put(v)
	}
	return nil
}

// attach adds an existing volume to a machine, or cancels its detachment.
func attach(w standard.Write, m *catalogv1.Machine, v *catalogv1.Volume) error {
	st, id := w.State, v.GetMeta().GetId()
	if slices.Contains(m.GetRun().GetDetaching(), id) && !v.GetRemoving() {
		m.Run.Detaching = without(m.GetRun().GetDetaching(), []string{id})
		return nil
	}
	if slices.Contains(m.GetSpec().GetVolumeIds(), id) {
		return resource.Invalidf("%s: volume %s is specified twice", subject(m), v.GetMeta().GetName())
	}
	err := cmp.Or(volumes.CheckFree(st, v, "attach to "+subject(m).String()), volumes.CheckImportComplete(v), checkStoreClient(st, m, v))
	if err != nil {
		return err
	}
	if home, at := driver.Home(v), m.GetAssignment().GetServerId(); home != "" && at != "" && home != at {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s runs on server %s, and volume %s is local to server %s: migrate the machine there first",
			subject(m), resource.ServerName(st, at), v.GetMeta().GetName(), resource.ServerName(st, home))
	}
	v = proto.CloneOf(v)
	if err := admitVolume(m, v); err != nil {
		return err
	}
	w.Txn.Put(v) // This conflicts with a concurrent claim or removal.
	m.Spec.VolumeIds = append(m.Spec.VolumeIds, id)
	return nil
}

// createDisks attaches new volumes. They require encryption if one of the machine's disks does.
func createDisks(w standard.Write, m *catalogv1.Machine, disks []*argonv1.NewDisk) error {
	if len(disks) == 0 {
		return nil
	}
	next, _ := w.Txn.Preview(w.State)
	encrypted := workload.StorageOf(next, m).GetEncrypted()
	for _, d := range disks {
		want := volumes.CreateOptions{Name: d.GetName(), Size: d.GetSizeBytes(), Storage: driver.EncryptedIf(encrypted, d.GetStorage())}
		if err := createDisk(w, m, want); err != nil {
			return err
		}
	}
	return nil
}

// createDisk attaches a new, empty volume. The machine does not own the volume, so it is kept when the machine is removed.
func createDisk(w standard.Write, m *catalogv1.Machine, want volumes.CreateOptions) error {
	if err := resource.CheckName("volume", want.Name); err != nil {
		return err
	}
	want.Untrusted, want.SystemContainer = true, record.IsContainer(m)
	v, err := volumes.PlanCreate(w.Env, w.State, w.Txn, want)
	if err != nil {
		return err
	}
	m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	return checkStoreClient(w.State, m, v)
}

// checkStoreClient returns an error if the server of a running machine lacks the Ceph client for a new disk.
func checkStoreClient(st *catalog.State, m *catalogv1.Machine, v *catalogv1.Volume) error {
	if at := m.GetAssignment().GetServerId(); at != "" {
		if err := driver.CheckClient(st, v, at); err != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: %w", subject(m), err)
		}
	}
	return nil
}

// updateVolumes passes new sizes and replica counts on to the machine's volumes.
func (u update) updateVolumes(ctx context.Context) error {
	changes := map[*catalogv1.Volume]*argonv1.VolumeSpec{}
	specOf := func(v *catalogv1.Volume) *argonv1.VolumeSpec {
		changes[v] = cmp.Or(changes[v], &argonv1.VolumeSpec{})
		return changes[v]
	}
	if err := u.CheckRevision(catalog.KindVolume, apiview.OwnDisk(u.State, u.old).GetMeta()); err != nil && u.changes("replicas") {
		return err
	}
	if u.sets("replicas") {
		for _, v := range replicatedWith(u.State, u.m) {
			specOf(v).Replicas = u.want.GetReplicas()
		}
		if len(changes) == 0 {
			return resource.Errorf(resource.ReasonUnsuitable, "%s has no replicated volume that was created with it", subject(u.old)).
				Suggest(resource.RemedyWith(resource.ActionUpdate, "volume", "", "replicas"))
		}
	}
	if disk := sizedDisk(u.State, u.old); u.changes("disk_bytes") {
		if !slices.Contains(record.DesiredDisks(u.m), disk.GetMeta().GetId()) {
			return resource.Invalidf("%s: the boot disk cannot be both resized and detached", subject(u.old))
		}
		specOf(disk).SizeBytes = u.want.GetDiskBytes()
	}
	for i, mount := range u.want.GetVolumes() {
		if !proto.Equal(mount, u.had.GetVolumes()[i]) {
			spec := specOf(catalog.Named(&u.State.Volumes, mount.GetName()))
			spec.SizeBytes, spec.Replicas = mount.GetSizeBytes(), mount.GetReplicas()
		}
	}
	for _, v := range resource.SortByName(maps.Keys(changes)) {
		change := &argonv1.Volume{Meta: &argonv1.Meta{Name: v.GetMeta().GetName()}, Spec: changes[v]}
		if _, err := u.Update(ctx, volumes.Kind(), change); err != nil {
			return err
		}
	}
	return nil
}

// replicatedWith returns the volumes to which MachineSpec.replicas applies.
func replicatedWith(st *catalog.State, m *catalogv1.Machine) (own []*catalogv1.Volume) {
	for _, id := range record.DesiredDisks(m) {
		if v := st.Volumes.Get(id); v.GetOwnerMachineId() == m.GetMeta().GetId() {
			own = append(own, v)
		}
	}
	for c := range st.CheckpointsOf(m.GetMeta().GetId()) {
		own = append(own, st.Volumes.Get(c.GetMemoryVolumeId()))
	}
	return slices.DeleteFunc(own, func(v *catalogv1.Volume) bool { return v == nil || v.GetRemoving() || !driver.Of(v).Replication })
}
