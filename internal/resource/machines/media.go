package machines

import (
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file handles a machine's volumes other than disks. A CD or floppy is created from an image
// and removed when it is ejected. Firmware and TPM state volumes are created with the machine. Like
// disks, all of them are available on every server and are included in snapshots and checkpoints.

const cd, floppy = argonv1.Medium_MEDIUM_CD, argonv1.Medium_MEDIUM_FLOPPY

// onlyDisks returns the IDs in ids that refer to disks.
func onlyDisks(st *catalog.State, ids []string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
		return st.Volumes.Get(id).GetMedium() != argonv1.Medium_MEDIUM_UNSPECIFIED
	})
}

// addStateVolumes creates any firmware and TPM state volumes that the machine lacks.
func addStateVolumes(w standard.Write, m *catalogv1.Machine, first *catalogv1.Volume) error {
	for _, medium := range hardware.Stores(m.GetSpec()) {
		if mediumOf(w.State, m, medium) != nil {
			continue
		}
		// This firmware or TPM state volume holds the encryption keys for the machine's first disk,
		// so it gets the same replica count and storage constraints as that disk.
		want := volumes.CreateOptions{
			Name: mediumName(w.State, m, record.FormatEnum(medium)), Size: resource.MiB, Replicas: driver.ReplicasOf(first),
			Storage: driver.StorageOf(first), Medium: medium,
		}
		if medium == argonv1.Medium_MEDIUM_FIRMWARE {
			want.Size = hardware.BoardOf(m.GetSpec().GetModel().GetArchitecture()).VariablesBytes
		}
		if err := addMedium(w, m, want); err != nil {
			return err
		}
	}
	return nil
}

func addMedium(w standard.Write, m *catalogv1.Machine, want volumes.CreateOptions) error {
	if len(record.DesiredDisks(m)) >= hypervisor.MaxDisks {
		return resource.Invalidf("machine %s: no disk slot left for the %s drive (limit %d): detach a disk",
			m.GetMeta().GetName(), record.FormatEnum(want.Medium), hypervisor.MaxDisks)
	}
	want.Machine = m.GetMeta().GetId()
	v, err := volumes.PlanCreate(w.Env, w.State, w.Txn, want)
	if err != nil {
		return err
	}
	m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	return nil
}

// mediumName returns a name for a machine's CD, floppy, firmware or TPM volume, in the form
// MACHINE-KIND. It adds a random suffix if the name is taken. That happens if a renamed or removed
// machine left such a volume behind, or if the guest has not yet released its previous CD.
func mediumName(st *catalog.State, m *catalogv1.Machine, what string) string {
	name := strings.TrimRight(fmt.Sprintf("%.40s-%.15s", m.GetMeta().GetName(), what), "-")
	if _, taken := resource.ByName(&st.Volumes, name); taken {
		name += "-" + strings.ToLower(catalog.NewID()[20:])
	}
	return name
}

// mediumOf returns the machine's volume of the given kind, such as its CD. It returns nil if there
// is no such volume or the volume is being detached.
func mediumOf(st *catalog.State, m *catalogv1.Machine, is argonv1.Medium) *catalogv1.Volume {
	for _, id := range record.DesiredDisks(m) {
		if v := st.Volumes.Get(id); v.GetMedium() == is {
			return v
		}
	}
	return nil
}

// changeMedium replaces the medium in a drive. An empty image name only ejects the medium.
func changeMedium(w standard.Write, m *catalogv1.Machine, drive argonv1.Medium, image string) error {
	old := mediumOf(w.State, m, drive)
	if image == "" && old == nil {
		return resource.Errorf(resource.ReasonUnsuitable, "%s: its %s drive is empty", subject(m), record.FormatEnum(drive))
	}
	if old != nil {
		release(m, old.GetMeta().GetId())
		if err := volumes.PlanRemove(w.State, w.Txn, old); err != nil { // It goes once the guest has released it.
			return err
		}
	}
	return insertMedium(w, m, drive, image)
}

// insertMedium inserts an image into an empty drive, unless the name is empty.
func insertMedium(w standard.Write, m *catalogv1.Machine, drive argonv1.Medium, image string) error {
	if image == "" {
		return nil
	}
	// The default store does not apply, so that inserting a CD never makes a machine depend on Ceph.
	return addMedium(w, m, volumes.CreateOptions{Name: mediumName(w.State, m, image), Image: image, Medium: drive, Store: driver.Default})
}

// checkBoot returns an error if the machine is set to boot from the network but cannot. It also
// returns an error if the drive selected for a one-time boot is empty.
func checkBoot(st *catalog.State, m *catalogv1.Machine) error {
	s, once, about := m.GetSpec(), m.GetRun().GetBootOnce(), subject(m)
	switch {
	case once == argonv1.BootFrom_BOOT_FROM_CD && mediumOf(st, m, cd) == nil,
		once == argonv1.BootFrom_BOOT_FROM_FLOPPY && mediumOf(st, m, floppy) == nil:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: the %s drive is empty", about, record.FormatEnum(once)).
			Suggest(resource.RemedyWith(resource.ActionInsertMedium, "machine", about.Name, record.FormatEnum(once)))
	case once != argonv1.BootFrom_BOOT_FROM_UNSPECIFIED && checkBootOnce(s, once) != nil:
		return resource.Invalidf("machine %s: %w", about.Name, checkBootOnce(s, once))
	case !hardware.BootsFromNetwork(s.GetModel(), once):
		return nil
	case len(s.GetNetworks()) == 0 || s.GetNetworks()[0].GetNetworkId() == "":
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: network boot requires the first NIC to be in a network: specify one with --network", about)
	case len(s.GetNetworks()[0].GetAddresses()) > 0 && s.GetBootUrl() == "":
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: network boot requires a boot URL on this network: specify one with --boot-url", about)
	}
	return nil
}
