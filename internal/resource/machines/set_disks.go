package machines

import (
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file changes the disks of a machine.

// expandDiskList turns the full list of disks in a request into the volumes to attach and to detach. If that does not
// give the disks their order, it also sets the boot disk, and returns the IDs for orderDisks.
func expandDiskList(st *catalog.State, old *argonv1.Machine, req *argonv1.SetMachineRequest) (order []string, _ error) {
	if !updatesField(req, "volume_ids") {
		return nil, nil
	}
	if changesDisks(req) || req.GetBoot() != "" {
		return nil, resource.Invalidf("machine %s: specify either the full list of disks or changes to it, not both", req.GetName())
	}
	nameOf := func(id string) string { return st.Volumes.Get(id).GetMeta().GetName() }
	result := slices.Clone(old.GetSpec().GetVolumeIds())
	for _, name := range req.GetSpec().GetVolumeIds() {
		v := st.Resolve(catalog.KindVolume, name)
		if v == nil {
			return nil, resource.NotFound(catalog.KindVolume, name)
		}
		id := v.GetMeta().GetId()
		if slices.Contains(order, id) {
			return nil, resource.Invalidf("machine %s: volume %s is specified twice", req.GetName(), name)
		}
		if st.Volumes.Get(id).GetMedium() != argonv1.Medium_MEDIUM_UNSPECIFIED && slices.Contains(result, id) {
			continue // The drives have their own request fields.
		}
		order = append(order, id)
		if !slices.Contains(record.DesiredDisks(old), id) {
			req.Attach = append(req.Attach, nameOf(id))
		}
		if !slices.Contains(result, id) {
			result = append(result, id)
		}
	}
	for _, id := range onlyDisks(st, record.DesiredDisks(old)) {
		if !slices.Contains(order, id) {
			req.Detach = append(req.Detach, nameOf(id))
		}
	}
	if len(order) == 0 {
		return nil, nil // setDisks refuses to detach the last disk.
	}
	unlisted := func(id string) bool { return !slices.Contains(order, id) }
	keepsBoot := result[0] == order[0] || len(onlyDisks(st, result[:1])) == 0 // The machine may boot from a CD.
	if keepsBoot && slices.Equal(slices.DeleteFunc(result, unlisted), order) {
		return nil, nil
	}
	req.Boot = nameOf(order[0])
	return order, nil
}

// orderDisks moves the given volumes to the front of a machine's list.
func orderDisks(m *argonv1.Machine, first []string) {
	rest := slices.DeleteFunc(m.GetSpec().GetVolumeIds(), func(id string) bool { return slices.Contains(first, id) })
	m.Spec.VolumeIds = slices.Concat(first, rest)
}

// setDisks detaches disks, attaches disks and selects the boot disk, in that order.
func setDisks(env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.SetMachineRequest) error {
	name := m.GetMeta().GetName()
	if runs := m.GetAssignment().GetServerId() != ""; runs && changesDisks(req) && !hardware.SupportsHotplug(m.GetSpec().GetModel()) {
		return resource.Errorf(resource.ReasonRunning, "%s is running, and its hardware does not support disk hot-plug",
			resource.Object{Kind: "machine", Name: name}).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	}
	for _, volume := range req.GetDetach() {
		v, ok := resource.ByName(&st.Volumes, volume)
		i := slices.Index(m.GetSpec().GetVolumeIds(), v.GetMeta().GetId())
		switch runs := m.GetAssignment().GetServerId() != ""; {
		case !ok || i < 0:
			return resource.Errorf(resource.ReasonUnsuitable, "%s: volume %s is not attached",
				resource.Object{Kind: "machine", Name: name}, volume).
				Suggest(resource.Remedy(resource.ActionShow, "machine", name))
		case slices.Contains(hardware.Stores(m.GetSpec()), v.GetMedium()):
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s: volume %s holds the machine's %s state and cannot be detached",
				resource.Object{Kind: "machine", Name: name}, volume, record.FormatEnum(v.GetMedium()))
		case runs && i == 0:
			return resource.Errorf(resource.ReasonRunning,
				"%s is running from boot volume %s, so that volume cannot be detached",
				resource.Object{Kind: "machine", Name: name}, volume).
				Suggest(resource.Remedy(resource.ActionStop, "machine", name))
		case runs && slices.Contains(m.GetRun().GetDetaching(), v.GetMeta().GetId()):
			continue
		case runs:
			m.Run.Detaching = append(m.GetRun().GetDetaching(), v.GetMeta().GetId())
		default:
			m.Spec.VolumeIds = slices.Delete(m.GetSpec().GetVolumeIds(), i, i+1)
		}
		if v.GetOwnerMachineId() == m.GetMeta().GetId() { // the volume is no longer removed with the machine
			v = proto.CloneOf(v)
			v.OwnerMachineId, v.Trust = "", argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
			txn.Put(v)
		}
	}
	for _, volume := range req.GetAttach() {
		v, ok := resource.ByName(&st.Volumes, volume)
		if !ok {
			return resource.NotFound("volume", volume)
		}
		if i := slices.Index(m.GetRun().GetDetaching(), v.GetMeta().GetId()); i >= 0 && !slices.Contains(req.GetDetach(), volume) {
			m.Run.Detaching = slices.Delete(m.GetRun().GetDetaching(), i, i+1)
			continue
		}
		if slices.Contains(req.GetDetach(), volume) || slices.Contains(m.GetSpec().GetVolumeIds(), v.GetMeta().GetId()) {
			return resource.Invalidf("machine %s: volume %s is specified twice or is already attached", name, volume)
		}
		if err := volumes.CheckFree(st, v, "attach to machine "+name); err != nil {
			return err
		}
		if err := volumes.CheckImportComplete(v); err != nil {
			return err
		}
		if home, at := driver.Home(v), m.GetAssignment().GetServerId(); home != "" && at != "" && home != at {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s runs on server %s, and volume %s is local to server %s: migrate the machine there first",
				resource.Object{Kind: "machine", Name: name}, resource.ServerName(st, at), volume, resource.ServerName(st, home))
		}
		if err := checkCephClient(st, m, v); err != nil {
			return err
		}
		v = proto.CloneOf(v)
		v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
		txn.Put(v) // conflicts with a concurrent claim or removal
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	if err := createDisks(env, st, txn, m, req.GetCreateDisks()); err != nil {
		return err
	}
	if volume := req.GetBoot(); volume != "" {
		v, _ := resource.ByName(&st.Volumes, volume)
		i := slices.Index(m.GetSpec().GetVolumeIds(), v.GetMeta().GetId())
		if i < 0 {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s: volume %s is not attached: attach it with --attach %s",
				resource.Object{Kind: "machine", Name: name}, volume, volume)
		}
		m.Spec.VolumeIds = slices.Insert(slices.Delete(m.GetSpec().GetVolumeIds(), i, i+1), 0, v.GetMeta().GetId())
	}
	// A CD or floppy volume that this transaction creates is not in the catalog yet, so skip it.
	known := slices.DeleteFunc(slices.Clone(m.GetSpec().GetVolumeIds()), func(id string) bool { return !st.Volumes.Has(id) })
	n, places := len(onlyDisks(st, known))+len(req.GetCreateDisks()), hardware.MaxDisks(m.GetSpec().GetModel())
	switch {
	case n == 0:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: cannot detach the last disk", resource.Object{Kind: "machine", Name: name})
	case n > places:
		return resource.Invalidf("machine %s: too many disks: %d (limit %d)", name, n, places)
	}
	return nil
}

// changesDisks reports whether req adds or removes disks.
func changesDisks(req *argonv1.SetMachineRequest) bool {
	return len(req.GetAttach())+len(req.GetDetach())+len(req.GetCreateDisks()) > 0
}

// createDisks adds new, empty volumes to txn and attaches them to m. The machine does not own these
// volumes, so they are kept when it is removed.
func createDisks(env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, disks []*argonv1.NewDisk) error {
	if limit := hardware.MaxDisks(m.GetSpec().GetModel()); len(disks) > limit {
		return resource.Invalidf("machine %s: too many new disks: %d (limit %d)", m.GetMeta().GetName(), len(disks), limit)
	}
	for i, d := range disks {
		if err := resource.CheckName("volume", d.GetName()); err != nil {
			return err
		}
		if slices.ContainsFunc(disks[:i], func(other *argonv1.NewDisk) bool { return other.GetName() == d.GetName() }) {
			return resource.Invalidf("machine %s: duplicate new disk %s", m.GetMeta().GetName(), d.GetName())
		}
		v, err := volumes.PlanCreate(env, st, txn, volumes.CreateOptions{
			Name: d.GetName(), Size: d.GetSizeBytes(), Storage: d.GetStorage(), Untrusted: true,
		})
		if err != nil {
			return err
		}
		if err := checkCephClient(st, m, v); err != nil {
			return err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	return nil
}

// checkCephClient returns an error if the server of a running machine lacks the Ceph client for a new disk.
func checkCephClient(st *catalog.State, m *argonv1.Machine, v *argonv1.Volume) error {
	if at := m.GetAssignment().GetServerId(); at != "" {
		if err := driver.CheckClient(st, v, at); err != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: %w", resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, err)
		}
	}
	return nil
}
