package machineops

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file: what volumes are to a machine beside its disks. What is in a drive is made of an image, and goes
// when it is ejected. What its firmware and its TPM remember is made with the machine. All are there on every
// server, as disks are, and are in snapshots and checkpoints.

const cd, floppy = argonv1.Medium_MEDIUM_CD, argonv1.Medium_MEDIUM_FLOPPY

// onlyDisks are those of some volumes that are disks.
func onlyDisks(st *catalog.State, ids []string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return st.Volumes.Get(id).GetMedium() != argonv1.Medium_MEDIUM_UNSPECIFIED })
}

// addStores gives a machine the volumes in which its hardware remembers something, if it has none. One with UEFI
// of before starts with settings as new each time.
func addStores(p *ops.Parts, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, first *argonv1.Volume) error {
	for _, medium := range hardware.Stores(m.GetSpec()) {
		if mediumOf(st, m, medium) != nil {
			continue
		}
		// It has the keys to the first disk, and so is kept as that is.
		want := volumeops.CreateOptions{Name: ownName(st, m, record.Word(medium)), Size: ops.MiB, Replicas: first.GetDesiredReplicas(), Storage: first.GetStorage(), Medium: medium}
		if err := addMedium(p, st, txn, m, want); err != nil {
			return err
		}
	}
	return nil
}

func addMedium(p *ops.Parts, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, want volumeops.CreateOptions) error {
	if len(record.WantedDisks(m)) >= hypervisor.MaxDisks {
		return ops.Invalidf("machine %s: its %s needs one of %d places for volumes: have fewer disks", m.GetMeta().GetName(), record.Word(want.Medium), hypervisor.MaxDisks)
	}
	want.Machine = m.GetMeta().GetId()
	v, err := volumeops.PlanCreate(p, st, txn, want)
	if err != nil {
		return err
	}
	m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	return nil
}

// ownName is what such a volume is called: after the machine, and what it is. A machine that was renamed or
// removed may have left one of that name, and a guest may not have let go of its last CD yet.
func ownName(st *catalog.State, m *argonv1.Machine, what string) string {
	name := strings.TrimRight(fmt.Sprintf("%.40s-%.15s", m.GetMeta().GetName(), what), "-")
	if _, taken := ops.ByName(&st.Volumes, name); taken {
		name += "-" + strings.ToLower(catalog.NewID()[20:])
	}
	return name
}

// mediumOf is a machine's volume of a kind; nil: it has none, or its guest is to let go of it.
func mediumOf(st *catalog.State, m *argonv1.Machine, is argonv1.Medium) *argonv1.Volume {
	for _, id := range record.WantedDisks(m) {
		if v := st.Volumes.Get(id); v.GetMedium() == is {
			return v
		}
	}
	return nil
}

// setDrive puts an image into a drive, in the place of what is there, or only takes that out.
func setDrive(p *ops.Parts, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, drive argonv1.Medium, image string, eject bool) error {
	old := mediumOf(st, m, drive)
	switch {
	case image == "" && !eject:
		return nil
	case image == "" && old == nil:
		return ops.Errorf(ops.ReasonUnsuitable, "%s: its %s drive is empty", ops.Resource{Kind: "machine", Name: m.GetMeta().GetName()}, record.Word(drive))
	}
	if old != nil {
		if err := ops.CheckUnprotected("volume", old.GetMeta()); err != nil {
			return err
		}
		id := old.GetMeta().GetId()
		if m.GetAssignment().GetServerId() != "" {
			m.Run.Detaching = append(m.GetRun().GetDetaching(), id)
		} else {
			m.Spec.VolumeIds = slices.DeleteFunc(m.GetSpec().GetVolumeIds(), func(one string) bool { return one == id })
		}
		gone := proto.CloneOf(old) // once the guest has let go of it
		gone.Removing = true
		txn.Put(gone)
	}
	if image == "" {
		return nil
	}
	return addMedium(p, st, txn, m, volumeops.CreateOptions{Name: ownName(st, m, image), Image: image, Medium: drive})
}

// checkBoot refuses a machine that would look in vain for what it is to boot from: a network, or this once a drive.
func checkBoot(st *catalog.State, m *argonv1.Machine) error {
	s, once, about := m.GetSpec(), m.GetRun().GetBootOnce(), ops.Resource{Kind: "machine", Name: m.GetMeta().GetName()}
	switch {
	case !ops.IsKnownEnum(once):
		return ops.Invalidf("machine %s: %d is nothing to boot from", m.GetMeta().GetName(), once)
	case once == argonv1.BootFrom_BOOT_FROM_CD && mediumOf(st, m, cd) == nil, once == argonv1.BootFrom_BOOT_FROM_FLOPPY && mediumOf(st, m, floppy) == nil:
		return ops.Errorf(ops.ReasonUnsuitable, "%s: the %s drive is empty", about, record.Word(once)).
			Suggest(ops.RemedyWith(ops.ActionInsertMedium, "machine", about.Name, record.Word(once)))
	case !hardware.BootsFromNetwork(s.GetModel(), once):
		return nil
	case len(s.GetNetworks()) == 0 || s.GetNetworks()[0].GetNetworkId() == "":
		return ops.Errorf(ops.ReasonUnsuitable, "%s: its first card is in no network to boot from: give it one with --network", about)
	case len(s.GetNetworks()[0].GetAddresses()) > 0 && s.GetBootUrl() == "":
		return ops.Errorf(ops.ReasonUnsuitable, "%s: nobody in its network tells it what to boot: say that with --boot-url", about)
	}
	return nil
}
