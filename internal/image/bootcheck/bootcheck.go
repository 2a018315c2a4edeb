// Package bootcheck finds what ties a Linux on some disks to the hardware that it had.
//
// What lives here: reading its files without mounting them (docs/decisions/0060), and what follows from them
// for a bus. What must not: changing anything in a guest.
package bootcheck

import (
	"fmt"
	"slices"
	"strings"
)

// Report is what was found. It is empty for other systems.
type Report struct {
	// kernel is the newest one's version. drivers are those that it has before its disks are there; nil: that
	// is not known.
	kernel  string
	drivers map[string]bool
	// disks and cards are named by where they were.
	disks, nics []mention
}

// mention is a device's name in a file.
type mention struct{ file, name string }

// bus is a way for a Linux to find its disks.
type bus struct {
	name, profile string
	// prefix is what their names begin with.
	prefix string
	// drivers are the modules that it takes, with their options in a kernel's configuration.
	drivers map[string]string
}

// buses are all, the best first.
var buses = []bus{
	{"virtio", "virtio", "/dev/vd", map[string]string{"virtio_blk": "VIRTIO_BLK", "virtio_pci": "VIRTIO_PCI"}},
	{"sata", "modern", "/dev/sd", map[string]string{"ahci": "SATA_AHCI"}},
	{"ide", "legacy", "/dev/sd", map[string]string{"ata_piix": "ATA_PIIX"}},
	{"ide", "legacy", "/dev/hd", map[string]string{"piix": "BLK_DEV_PIIX"}},
	{"scsi", "legacy", "/dev/sd", map[string]string{"sym53c8xx": "SCSI_SYM53C8XX_2"}},
	{"nvme", "modern", "/dev/nvme", map[string]string{"nvme": "BLK_DEV_NVME"}},
}

// Advice says, a line each, what keeps a machine from booting or from its network with its disks on a bus,
// and with which hardware it boots as it is.
func (r Report) Advice(machine, on string) (lines []string) {
	boots := slices.DeleteFunc(slices.Clone(buses), func(b bus) bool { return len(r.obstacles(b)) > 0 })
	asked := func(b bus) bool { return b.name == on }
	if i := slices.IndexFunc(buses, asked); i >= 0 && !slices.ContainsFunc(boots, asked) {
		way := "no hardware here boots it as it is: mend that where it ran, or from a rescue CD"
		if b := boots; len(b) > 0 {
			way = fmt.Sprintf("to boot it as it is: argon machine set %s --hardware %s --disk-bus %s", machine, b[0].profile, b[0].name)
			if b[0].name == "ide" {
				way += " --chipset pc"
			}
		}
		lines = append(r.obstacles(buses[i]), way)
	}
	for _, c := range r.nics {
		lines = append(lines, fmt.Sprintf("its %s has the card %s, which may have another name here: see `ip link` on its console", c.file, c.name))
	}
	return lines
}

func (r Report) obstacles(b bus) (lines []string) {
	for module := range b.drivers {
		if r.drivers != nil && !r.drivers[module] {
			lines = []string{fmt.Sprintf("neither its Linux %s nor the initramfs has the driver for disks on %s", r.kernel, b.name)}
		}
	}
	for _, d := range r.disks {
		if !strings.HasPrefix(d.name, b.prefix) {
			lines = append(lines, fmt.Sprintf("its %s has %s, which has another name on %s: use UUID= there", d.file, d.name, b.name))
		}
	}
	return lines
}
