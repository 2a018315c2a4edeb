package image

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file translates between a machine's hardware model and OVF terms.

// ovfModel returns the machine's hardware model. If Argon exported the OVA, the descriptor contains
// the model, and the caller passes that model as the first argument. Otherwise ovfModel returns the
// closest match for the boot disk's controller and the first NIC.
func ovfModel(own string, controller ovfItem, items []ovfItem) (*argonv1.Model, []string) {
	m := &argonv1.Model{}
	if (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal([]byte(own), m) == nil && hardware.Check(m) == nil {
		return m, nil
	}
	original := hardware.Original{Bus: controller.SubType}
	if controller.Type == ovfIDE {
		original.Bus = "ide"
	}
	if i := slices.IndexFunc(items, func(item ovfItem) bool { return item.Type == ovfEthernet }); i >= 0 {
		original.NIC = items[i].SubType
	}
	return hardware.Nearest(original)
}

// ovfController returns the OVF controller closest to the model's disk bus, and the number of disks
// that it supports.
func ovfController(m *argonv1.Model) (kind int, subtype string, disks int) {
	switch hardware.Resolve(m).GetDiskBus() {
	case argonv1.DiskBus_DISK_BUS_IDE:
		return ovfIDE, "PIIX4", 2
	case argonv1.DiskBus_DISK_BUS_SATA:
		return ovfOtherBus, "AHCI", 30
	}
	return ovfSCSI, "lsilogic", 7
}

// ovfNIC returns the OVF NIC subtype closest to the model's NIC.
func ovfNIC(m *argonv1.Model) string {
	words := map[argonv1.NicModel]string{argonv1.NicModel_NIC_MODEL_E1000E: "E1000e", argonv1.NicModel_NIC_MODEL_PCNET: "PCNet32"}
	return cmp.Or(words[hardware.Resolve(m).GetNic()], "E1000")
}

// virtualBoxHardware holds the settings that VirtualBox writes only in its own section.
type virtualBoxHardware struct {
	Firmware struct {
		Type string `xml:"type,attr"`
	}
	NICs []struct {
		Enabled string `xml:"enabled,attr"`
		MAC     string `xml:"MACAddress,attr"`
	} `xml:"Network>Adapter"`
}

func (v virtualBoxHardware) addTo(d *ovaContents) {
	if strings.HasPrefix(v.Firmware.Type, "EFI") {
		d.hints.Firmware = "uefi"
	}
	macs := d.macs
	for _, nic := range v.NICs {
		if nic.Enabled == "true" && len(macs) > 0 {
			macs[0] = cmp.Or(macs[0], ovfMAC(nic.MAC))
			macs = macs[1:]
		}
	}
}
