package apply

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// alignMachine prepares an existing machine for a field-by-field comparison with its document. The
// "have" argument describes the existing machine and is modified in place. The "want" argument is
// the request from the document. alignMachine returns the values of the Step fields of the same names.
func (p *State) alignMachine(have, want *argonv1.CreateMachineRequest) (
	implicitDisks []string, resizes []*argonv1.ResizeVolumeRequest,
) {
	if have.GetSpec().GetModel() == nil && want.GetSpec().GetModel() != nil {
		have.Spec.Model = &argonv1.Model{} // The plan then names each field that changes.
	}
	want.Stopped = want.GetStopped() || want.GetSpec().GetTemplate()
	// A size in a machine's document is a minimum, because `argon volume resize` may have grown the
	// volume beyond it.
	sizeOf := func(volume string, desired uint64) uint64 {
		v, _ := p.resources[object(catalog.KindVolume, volume)].(*argonv1.CreateVolumeRequest)
		if desired > v.GetSizeBytes() {
			resizes = append(resizes, &argonv1.ResizeVolumeRequest{Name: volume, SizeBytes: desired})
		}
		return min(desired, v.GetSizeBytes())
	}
	isMedium := func(name string) bool {
		return p.auxiliary[name] && slices.Contains(have.GetSpec().GetVolumeIds(), name)
	}
	named := slices.DeleteFunc(want.GetSpec().GetVolumeIds(), isMedium)
	if want.GetSpec() != nil {
		want.Spec.VolumeIds = named
	}
	disks := slices.DeleteFunc(slices.Clone(have.GetSpec().GetVolumeIds()), isMedium)
	have.Replicas = want.GetReplicas() // irrelevant unless a disk was created with the machine
	own := slices.IndexFunc(disks, func(disk string) bool { return p.ownerOf(disk) == have.GetName() })
	if want.GetImage() != "" || want.GetDiskBytes() > 0 {
		own = max(own, 0)
	}
	have.Spec.VolumeIds = nil
	for i, disk := range disks {
		listed, mounted := slices.Contains(named, disk), i > 0 && i <= len(have.GetVolumes())
		if i == own && (!listed || p.ownerOf(disk) != "") {
			have.Replicas, have.DiskBytes = p.replicasOf(disk, want.GetReplicas()), sizeOf(disk, want.GetDiskBytes())
		}
		if !listed && (i == own || mounted) {
			implicitDisks = append(implicitDisks, disk)
		} else {
			have.Spec.VolumeIds = append(have.Spec.VolumeIds, disk)
		}
	}
	for _, v := range have.GetVolumes() {
		if i := slices.IndexFunc(want.GetVolumes(), func(w *argonv1.AppVolume) bool { return w.GetName() == v.GetName() }); i >= 0 {
			v.SizeBytes = sizeOf(v.GetName(), want.GetVolumes()[i].GetSizeBytes())
			v.Replicas = p.replicasOf(v.GetName(), want.GetVolumes()[i].GetReplicas())
		}
	}
	// The order of published ports has no meaning.
	position := func(port *argonv1.PublishedPort) int {
		return slices.IndexFunc(want.GetSpec().GetPorts(), func(w *argonv1.PublishedPort) bool { return proto.Equal(w, port) })
	}
	slices.SortStableFunc(have.GetSpec().GetPorts(), func(a, b *argonv1.PublishedPort) int { return position(a) - position(b) })
	return implicitDisks, resizes
}

// replicasOf returns a volume's current replica count, for comparison with the count that the
// document requests. It returns 0 if the document requests no particular count.
func (p *State) replicasOf(volume string, desired uint32) uint32 {
	if desired == 0 {
		return 0
	}
	v, _ := p.resources[object(catalog.KindVolume, volume)].(*argonv1.CreateVolumeRequest)
	return v.GetReplicas()
}

// applyMachineReplicas changes the replica counts of a machine's own disks and of its mounted volumes.
func applyMachineReplicas(ctx context.Context, c Service, s Step, want *argonv1.CreateMachineRequest) error {
	changes := func(path string) bool {
		return slices.ContainsFunc(s.changes, func(c Change) bool { return c.Path == path })
	}
	if changes("replicas") {
		if _, err := mutate(ctx, c, c.Machines.SetMachine,
			&argonv1.SetMachineRequest{Name: s.Name, Replicas: want.GetReplicas()}); err != nil {
			return err
		}
	}
	for _, v := range want.GetVolumes() {
		if v.GetReplicas() == 0 || !changes("volumes.replicas") {
			continue
		}
		if _, err := mutate(ctx, c, c.Volumes.SetVolume,
			&argonv1.SetVolumeRequest{Name: v.GetName(), Replicas: v.GetReplicas()}); err != nil {
			return err
		}
	}
	return nil
}

// machineUpdate returns the request that changes a machine's spec and meta.
func (s Step) machineUpdate() *argonv1.SetMachineRequest {
	spec := proto.CloneOf(s.desired.(*argonv1.CreateMachineRequest).GetSpec())
	spec.VolumeIds = slices.Concat(s.implicitDisks, spec.GetVolumeIds())
	return &argonv1.SetMachineRequest{
		Name: s.Name, Spec: spec, UpdateMask: s.mask(), DeletionProtection: s.protection(), Revision: s.revision,
		// The labels that a clone has inherited must stay marked as such, unless the document lists them.
		Labels: labelsOf(s.Request), RemoveLabels: s.removeLabels,
	}
}

func (s Step) startsOrStops() bool {
	return slices.ContainsFunc(s.changes, func(c Change) bool { return c.Mask == "stopped" })
}
