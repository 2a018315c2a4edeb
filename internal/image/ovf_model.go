package image

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file translates between a machine's model and the words of an OVF.

// ovfModel is what an export of Argon has said, else what is nearest to the controller of the boot disk and
// the first card.
func ovfModel(own string, controller ovfItem, items []ovfItem) (*argonv1.Model, []string) {
	m := &argonv1.Model{}
	if (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal([]byte(own), m) == nil && hardware.Check(m) == nil {
		return m, nil
	}
	had := hardware.Had{Bus: controller.SubType}
	if controller.Type == ovfIDE {
		had.Bus = "ide"
	}
	if i := slices.IndexFunc(items, func(item ovfItem) bool { return item.Type == ovfEthernet }); i >= 0 {
		had.NIC = items[i].SubType
	}
	return hardware.Nearest(had)
}

// ovfController is what other products have that is nearest to a model's bus, and how many disks it takes.
func ovfController(m *argonv1.Model) (kind int, subtype string, disks int) {
	switch hardware.Of(m).GetDiskBus() {
	case argonv1.DiskBus_DISK_BUS_IDE:
		return ovfIDE, "PIIX4", 2
	case argonv1.DiskBus_DISK_BUS_SATA:
		return ovfOtherBus, "AHCI", 30
	}
	return ovfSCSI, "lsilogic", 7
}

// ovfNIC is the same for its cards.
func ovfNIC(m *argonv1.Model) string {
	words := map[argonv1.NicModel]string{argonv1.NicModel_NIC_MODEL_E1000E: "E1000e", argonv1.NicModel_NIC_MODEL_PCNET: "PCNet32"}
	return cmp.Or(words[hardware.Of(m).GetNic()], "E1000")
}

// virtualBoxHardware is what VirtualBox says only in a section of its own.
type virtualBoxHardware struct {
	Firmware struct {
		Type string `xml:"type,attr"`
	}
	NICs []struct {
		Enabled string `xml:"enabled,attr"`
		MAC     string `xml:"MACAddress,attr"`
	} `xml:"Network>Adapter"`
}

func (v virtualBoxHardware) addTo(d *described) {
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
