package image

import (
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The disk bus and NIC model are recovered from the standard OVF items if another product drops
// Argon's own element. The firmware and MAC address are read from the section that VirtualBox adds.
func TestModelFromStandardOVF(t *testing.T) {
	const vbox = `<Machine><Hardware><Firmware type="EFI64"/><Network><Adapter MACAddress="080027000001"/>
<Adapter enabled="true" MACAddress="080027000002"/></Network></Hardware></Machine></VirtualSystem>`
	for _, want := range []*argonv1.Model{
		{Chipset: argonv1.Chipset_CHIPSET_PC, Profile: "legacy", DiskBus: argonv1.DiskBus_DISK_BUS_IDE, Nic: argonv1.NicModel_NIC_MODEL_PCNET},
		{Chipset: argonv1.Chipset_CHIPSET_PC, Profile: "modern", DiskBus: argonv1.DiskBus_DISK_BUS_SATA, Nic: argonv1.NicModel_NIC_MODEL_E1000E},
	} {
		text := writeOVF(Description{Model: want, MACs: []string{""}}, []Source{{Size: mib}, {Size: 2 * mib}, {Size: 3 * mib}}, nil)
		text = regexp.MustCompile(`<argon:.*|ovf:fileRef="\w+"`).ReplaceAllString(text, "")
		d, err := parseOVF([]byte(strings.Replace(text, "</VirtualSystem>", vbox, 1)), nil, nil)
		if err != nil || !proto.Equal(d.model, want) || d.disks[2].virtual != 3*mib || d.hints.Firmware != "uefi" || d.macs[0] != "08:00:27:00:00:02" {
			t.Errorf("%+v, %v; want %v", d, err, want)
		}
	}
}
