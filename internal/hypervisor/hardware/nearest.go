package hardware

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file chooses a hardware model for an imported machine.

// Original describes the hardware of an imported machine on its source hypervisor.
type Original struct {
	// Bus is the boot disk's bus and NIC is the model of the first NIC, as named by QEMU, libvirt
	// or OVF. Empty means unspecified.
	Bus, NIC                        string
	Q35, LocalTime, TPM, SecureBoot bool
	// HyperV is set if the guest had Hyper-V enlightenments.
	HyperV bool
	// WatchdogStops is set if the watchdog powered the machine off.
	WatchdogStops bool
}

// Nearest returns the hardware model on which an imported guest is most likely to boot. The
// returned notes describe how that model differs from the original hardware.
func Nearest(h Original) (m *argonv1.Model, notes []string) {
	bus, sameBus := nearestBus(h)
	nic, sameNIC := nearestNIC(h.NIC)
	m = &argonv1.Model{Chipset: pc, DiskBus: bus, Nic: nic}
	switch bus {
	case ide, scsi:
		m.Profile = "legacy"
	case sata, nvme:
		m.Profile = "modern"
	}
	if (h.Q35 || h.SecureBoot) && bus != ide {
		m.Chipset = q35
	}
	if h.LocalTime {
		m.Clock, m.Pointer = local, usb
	}
	if h.HyperV {
		m.HyperV = hyperV
	}
	if h.WatchdogStops {
		m.Watchdog = argonv1.Watchdog_WATCHDOG_STOP
	}
	if h.TPM {
		m.Tpm = tpm
	}
	if h.SecureBoot && m.GetChipset() == q35 {
		m.SecureBoot = secure
	}
	if !sameBus {
		notes = append(notes, fmt.Sprintf("disk bus changed from %.30q to %s", h.Bus, record.FormatEnum(bus)))
	}
	if !sameNIC {
		notes = append(notes, fmt.Sprintf("NIC model changed from %.30q to %s", h.NIC, record.FormatEnum(nic)))
	}
	return m, notes
}

func nearestBus(h Original) (bus argonv1.DiskBus, same bool) {
	switch word := strings.ToLower(h.Bus); {
	case word == "", word == "virtio", word == "virtio-blk":
		return virtio, true
	case word == "ide" && !h.Q35:
		return ide, true
	case word == "ide", word == "sata", strings.HasSuffix(word, "ahci"):
		return sata, true
	case word == "lsi":
		return scsi, true
	case strings.Contains(word, "nvme"):
		return nvme, true
	case strings.HasPrefix(word, "virtio") && !h.LocalTime: // Windows loads only the storage driver that it was installed with
		return virtio, false
	}
	return sata, false
}

func nearestNIC(word string) (nic argonv1.NicModel, same bool) {
	word = strings.ToLower(word)
	if word == "" {
		return argonv1.NicModel_NIC_MODEL_UNSPECIFIED, true
	}
	for _, nic := range []argonv1.NicModel{
		argonv1.NicModel_NIC_MODEL_VIRTIO, e1000e, e1000, rtl8139, pcnet, argonv1.NicModel_NIC_MODEL_NE2K,
	} {
		if strings.HasPrefix(word, record.FormatEnum(nic)) {
			return nic, true
		}
	}
	return e1000, false
}

// Merge returns a machine's existing hardware model, overridden by the fields that are set in the
// requested model. If the requested model names a hardware profile, it replaces the existing model
// except for the architecture.
func Merge(existing, requested *argonv1.Model) *argonv1.Model {
	if existing == nil {
		return requested
	}
	m := proto.CloneOf(existing)
	if requested.GetProfile() != "" {
		m = &argonv1.Model{Architecture: existing.GetArchitecture()}
	}
	proto.Merge(m, requested)
	return m
}
