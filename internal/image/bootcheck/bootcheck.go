// Package bootcheck finds the ways in which an imported Linux system depends on its previous
// hardware.
//
// It reads the guest's files without mounting them (docs/decisions/0059) and determines which disk
// buses the guest can boot from. It never modifies a guest.
package bootcheck

import (
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Report holds the findings. It is empty for systems other than Linux.
type Report struct {
	// kernel is the version of the newest kernel. drivers records which drivers are available
	// before the root disk is mounted; it is nil if unknown.
	kernel  string
	drivers map[string]bool
	// disks and nics list the places where configuration files use a device name that depends on
	// the hardware, such as /dev/sda1 or eno1.
	disks, nics []deviceRef
}

// deviceRef is a device name found in a configuration file.
type deviceRef struct{ file, name string }

// bus is a disk bus as Linux sees it.
type bus struct {
	name, profile string
	// prefix is the prefix of the bus's disk device names.
	prefix string
	// drivers maps each required module to its kernel configuration option.
	drivers map[string]string
}

// buses lists all buses in order of preference.
var buses = []bus{
	{"virtio", "virtio", "/dev/vd", map[string]string{"virtio_blk": "VIRTIO_BLK", "virtio_pci": "VIRTIO_PCI"}},
	{"sata", "modern", "/dev/sd", map[string]string{"ahci": "SATA_AHCI"}},
	{"ide", "legacy", "/dev/sd", map[string]string{"ata_piix": "ATA_PIIX"}},
	{"ide", "legacy", "/dev/hd", map[string]string{"piix": "BLK_DEV_PIIX"}},
	{"scsi", "legacy", "/dev/sd", map[string]string{"sym53c8xx": "SCSI_SYM53C8XX_2"}},
	{"nvme", "modern", "/dev/nvme", map[string]string{"nvme": "BLK_DEV_NVME"}},
}

// Advice returns one line for each problem that would break the machine's boot or networking if its
// disks were attached to the named bus. It also suggests hardware on which the machine would boot
// without changes to the guest.
func (r Report) Advice(machine, busName string) (lines []*argonv1.Hint) {
	boots := slices.DeleteFunc(slices.Clone(buses), func(b bus) bool { return len(r.obstacles(b)) > 0 })
	isRequested := func(b bus) bool { return b.name == busName }
	if i := slices.IndexFunc(buses, isRequested); i >= 0 && !slices.ContainsFunc(boots, isRequested) {
		for _, obstacle := range r.obstacles(buses[i]) {
			lines = append(lines, &argonv1.Hint{Text: obstacle})
		}
		lines = append(lines, suggestHardware(machine, boots))
	}
	for _, c := range r.nics {
		lines = append(lines, &argonv1.Hint{
			Text: fmt.Sprintf("%s refers to NIC %s, which may have a different name here: check `ip link` on the console",
				c.file, c.name),
		})
	}
	return lines
}

// suggestHardware returns a hint that recommends the first of the given disk buses. The machine can
// boot from each of those buses.
func suggestHardware(machine string, boots []bus) *argonv1.Hint {
	if len(boots) == 0 {
		return &argonv1.Hint{Text: "no supported hardware boots this guest unmodified: fix it on the original host or from a rescue CD"}
	}
	settings := "hardware=" + boots[0].profile + ",disk-bus=" + boots[0].name
	if boots[0].name == "ide" {
		settings += ",chipset=pc"
	}
	return &argonv1.Hint{Text: "the guest boots unmodified on other hardware", Remedies: []*argonv1.Remedy{
		{Action: argonv1.RemedyAction_REMEDY_ACTION_CHANGE_HARDWARE, Kind: "machine", Name: machine, Argument: settings},
	}}
}

func (r Report) obstacles(b bus) (lines []string) {
	for module := range b.drivers {
		if r.drivers != nil && !r.drivers[module] {
			lines = []string{fmt.Sprintf("neither Linux %s nor its initramfs has the driver for %s disks", r.kernel, b.name)}
		}
	}
	for _, d := range r.disks {
		if !strings.HasPrefix(d.name, b.prefix) {
			lines = append(lines, fmt.Sprintf("%s refers to %s, which has a different name on %s: use UUID= instead",
				d.file, d.name, b.name))
		}
	}
	return lines
}
