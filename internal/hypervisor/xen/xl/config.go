package xl

import (
	"cmp"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file generates domain configurations; see xl.cfg(5).

// BootLoader returns the path of PV GRUB for a mode, or "" for HVM. Unlike pygrub, PV GRUB runs
// inside the domain, so dom0 never parses a guest's file system.
func BootLoader(mode argonv1.XenMode) string {
	switch mode {
	case hardware.XenPV:
		return "/usr/lib/grub-xen/grub-x86_64-xen.bin"
	case hardware.XenPVH:
		return "/usr/lib/grub-xen/grub-i386-xen_pvh.bin"
	}
	return ""
}

// DisplaySocket returns the path of an HVM domain's VNC socket in the guest's directory.
func DisplaySocket(dir string) string { return filepath.Join(dir, "vnc.sock") }

const (
	// noScript replaces Xen's hotplug scripts, which take a global lock and would run during the
	// pause of a live migration. The shim connects the backends instead.
	noScript = "script=/bin/true"
	// seedSlot follows the slots of all other disks.
	seedSlot = hypervisor.MaxDisks
	// ideSlots is the number of disks that an HVM domain can also reach through its IDE controller.
	ideSlots = 4
)

// Config returns the configuration of a domain. devices maps the slot of each disk to the path of its
// block device. deviceModel is the executable that emulates the PC of an HVM domain.
func Config(s hypervisor.Spec, uuid, deviceModel string, devices map[int]string) string {
	var c config
	c.set("name", quote(s.Name+"."+s.ID))
	c.set("uuid", quote(uuid))
	c.set("type", quote(record.FormatEnum(s.Model.XenMode)))
	c.set("vcpus", s.CPUs)
	c.set("memory", s.MemoryBytes>>20)
	c.set("cpu_weight", weight(s.Limits))
	c.set("cap", cpuCap(s))
	if s.Model.LocalTime {
		c.set("localtime", 1)
	}
	c.setString("kernel", cmp.Or(s.Kernel.Path, BootLoader(s.Model.XenMode)))
	c.setString("ramdisk", s.Kernel.Initrd)
	c.setString("cmdline", s.Kernel.CommandLine)
	var disks, nics []string
	for _, d := range s.Disks {
		if d.Bus != hypervisor.Idle {
			disks = append(disks, Disk(s.Model.XenMode, d, devices[d.Slot]))
		}
	}
	if s.Seed != "" { // Xen's own script attaches the file to a loop device.
		disks = append(disks, fmt.Sprintf("format=raw,backendtype=phy,vdev=%s,access=ro,target=%s", DiskName(seedSlot), s.Seed))
	}
	for _, n := range s.Networks {
		nics = append(nics, strings.Join(NIC(n), ","))
	}
	c.setList("disk", disks...)
	c.setList("vif", nics...)
	if s.Model.XenMode == hardware.XenHVM {
		c.setString("device_model_override", deviceModel)
		c.addDeviceModel(s)
	}
	return c.String()
}

// addDeviceModel configures the QEMU process that emulates an HVM domain's PC.
func (c *config) addDeviceModel(s hypervisor.Spec) {
	order := "cd" // the disk, then the CD
	if cmp.Or(s.Model.BootOnce, s.Model.Boot) == hypervisor.FromCD {
		order = "dc"
	}
	c.setString("boot", order)
	c.setString("device_model_version", "qemu-xen")
	c.set("dm_restrict", 1)
	c.set("vkb_device", 0) // A restricted QEMU 10 fails to create the PV keyboard.
	c.set("acpi_s3", 0)
	c.set("acpi_s4", 0)
	c.setString("serial", "pty")
	c.setString("vga", "stdvga")
	c.setString("usbdevice", "tablet")
	c.setString("vnclisten", "unix:"+strings.ReplaceAll(DisplaySocket(s.Dir), ",", ",,"))
	c.set("vncunused", 0)
	// Without a geometry, QEMU would read each disk at startup, which blocks on a migration's target.
	c.setList("device_model_args", "-global", "ide-hd.cyls=16383", "-global", "ide-hd.heads=16", "-global", "ide-hd.secs=63")
}

// DiskName returns the name of the disk in a slot, as the guest sees it.
func DiskName(slot int) string { return fmt.Sprintf("xvd%c", 'a'+slot) }

// DiskNumber returns the number under which XenStore lists the disk in a slot; see
// xen-vbd-interface(7).
func DiskNumber(slot int) int { return 202<<8 | slot<<4 }

// Disk returns the specification of a disk; see xl-disk-configuration(5).
func Disk(mode argonv1.XenMode, d hypervisor.Disk, device string) string {
	options := []string{"format=raw", "backendtype=phy", "vdev=" + DiskName(d.Slot)}
	if d.Bus == hypervisor.CDDrive {
		options = append(options, "access=ro")
	}
	switch {
	case mode != hardware.XenHVM: // With a script, libxl would not know which device QEMU should open.
		options = append(options, noScript)
	case d.Bus == hypervisor.CDDrive && d.Slot < ideSlots:
		options = append(options, "devtype=cdrom")
	}
	return strings.Join(append(options, "target="+device), ",")
}

// NIC returns the options of a NIC; see xl-network-configuration(5).
func NIC(n hypervisor.Network) []string {
	return []string{"devid=" + strconv.Itoa(n.Slot), "mac=" + n.MAC, "model=e1000", noScript}
}

// SchedulerArgs returns the xl command that applies a guest's CPU limits to its domain.
func SchedulerArgs(scheduler, domain string, s hypervisor.Spec) []string {
	return []string{"sched-" + scheduler, "-d", domain, "-w", fmt.Sprint(weight(s.Limits)), "-c", fmt.Sprint(cpuCap(s))}
}

// Dom0Args returns the xl command that keeps a guest with these limits from outweighing dom0, which serves the disks of
// all guests and renews the server's lease. It returns nil if Xen's default does that.
func Dom0Args(scheduler string, l hypervisor.Limits) []string {
	if weight(l) <= weight(hypervisor.Limits{}) {
		return nil
	}
	return []string{"sched-" + scheduler, "-d", "0", "-w", fmt.Sprint(math.MaxUint16)}
}

// weight converts a CPU weight, whose default is 100, to Xen's scale, whose default is 256.
func weight(l hypervisor.Limits) uint32 { return cmp.Or(l.CPUWeight, 100) * 256 / 100 }

// cpuCap returns the CPU limit in percent. Xen rejects a limit above what the vCPUs could use.
func cpuCap(s hypervisor.Spec) int { return min(int(s.Limits.CPUPercent), 100*s.CPUs) }

type config struct{ strings.Builder }

func (c *config) set(key string, value any) { fmt.Fprintf(c, "%s = %v\n", key, value) }

func (c *config) setString(key, value string) {
	if value != "" {
		c.set(key, quote(value))
	}
}

func (c *config) setList(key string, values ...string) {
	var quoted []string
	for _, v := range values {
		quoted = append(quoted, quote(v))
	}
	c.set(key, "["+strings.Join(quoted, ", ")+"]")
}

// quote returns a string literal that cannot end early, whatever text contains.
func quote(text string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\x00", "").Replace(text) + `"`
}
