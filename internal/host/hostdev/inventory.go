// Package hostdev discovers the CPUs, huge pages and devices that a host can dedicate to a machine,
// and hands PCI and USB devices over to guests.
//
// It works on sysfs; see Documentation/driver-api/vfio.rst in the Linux sources. Package placement
// decides which machine gets which device.
package hostdev

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MaxDevices limits the number of devices in an inventory.
const MaxDevices = 256

const (
	pciBus = argonv1.DeviceBus_DEVICE_BUS_PCI
	usbBus = argonv1.DeviceBus_DEVICE_BUS_USB

	pciDevices = "sys/bus/pci/devices"
	usbDevices = "sys/bus/usb/devices"

	pciBridgeClass = "0x0604"
	usbHubClass    = "09"
)

// pciClasses names the PCI base classes that can be passed through. It omits memory controllers,
// bridges and system peripherals, which the host needs even if they have no driver.
var pciClasses = map[string]string{
	"00": "unclassified device", "01": "storage controller", "02": "network controller", "03": "display controller",
	"04": "multimedia controller", "07": "communication controller", "09": "input controller", "0b": "processor",
	"0c": "serial bus controller", "0d": "wireless controller", "10": "encryption controller", "12": "accelerator",
	"11": "signal processing controller", "40": "coprocessor", "ff": "unassigned class",
}

// tree is the directory that contains sys, proc and dev. Its methods treat a missing file as empty,
// because devices come and go and many attributes are optional.
type tree string

func (t tree) path(parts ...string) string { return filepath.Join(string(t), filepath.Join(parts...)) }

func (t tree) read(parts ...string) string {
	data, _ := os.ReadFile(t.path(parts...))
	return strings.TrimSpace(string(data))
}

// list returns the sorted names in a directory.
func (t tree) list(parts ...string) (names []string) {
	entries, _ := os.ReadDir(t.path(parts...))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// target returns the target of a symbolic link.
func (t tree) target(parts ...string) string {
	to, _ := os.Readlink(t.path(parts...))
	return to
}

// linkName returns the last element of a symbolic link's target.
func (t tree) linkName(parts ...string) string {
	_, name := filepath.Split(t.target(parts...))
	return name
}

func (t tree) hugePages() (pools []*argonv1.HugePages) {
	const dir = "sys/kernel/mm/hugepages"
	for _, name := range t.list(dir) {
		var kib, count uint64
		if _, err := fmt.Sscanf(name+" "+t.read(dir, name, "nr_hugepages"), "hugepages-%dkB %d", &kib, &count); err == nil && count > 0 {
			pools = append(pools, &argonv1.HugePages{PageBytes: kib << 10, TotalBytes: count * kib << 10})
		}
	}
	return pools
}

// devices returns the host's PCI and USB devices.
func (t tree) devices() []*argonv1.HostDevice {
	all, uses := slices.Concat(t.pci(), t.usb()), t.uses()
	for _, d := range all {
		d.Problem = cmp.Or(t.hostUse(d, uses), d.GetProblem())
	}
	return all
}

func (t tree) pci() (devices []*argonv1.HostDevice) {
	listed := map[string]bool{}
	for _, address := range t.list(pciDevices) {
		hex := func(name string) string { return strings.TrimPrefix(t.read(pciDevices, address, name), "0x") }
		class := pciClasses[fmt.Sprintf("%.2s", hex("class"))]
		if class == "" || listed[address] {
			continue
		}
		d := &argonv1.HostDevice{
			Bus: pciBus, Address: address, Id: hex("vendor") + ":" + hex("device"), Description: class,
			Driver: t.linkName(pciDevices, address, "driver"), IommuGroup: t.linkName(pciDevices, address, "iommu_group"),
		}
		d.Functions, d.Problem = t.groupOf(address)
		for _, f := range d.GetFunctions() {
			listed[f] = true
		}
		devices = append(devices, d)
	}
	return devices
}

// groupOf returns a PCI device's other functions in its IOMMU group. The IOMMU does not isolate the
// members of a group from each other, so any other member except a bridge prevents passthrough.
func (t tree) groupOf(address string) (functions []string, problem string) {
	members := t.list(pciDevices, address, "iommu_group/devices")
	if len(members) == 0 {
		return nil, "no IOMMU group: enable the IOMMU in the firmware and the kernel"
	}
	slot, _, _ := strings.Cut(address, ".")
	for _, other := range members {
		switch class := t.read(pciDevices, other, "class"); {
		case other == address || strings.HasPrefix(class, pciBridgeClass):
		case strings.HasPrefix(other, slot+".") && pciClasses[fmt.Sprintf("%.2s", strings.TrimPrefix(class, "0x"))] != "":
			functions = append(functions, other)
		default:
			return nil, "its IOMMU group also contains " + other
		}
	}
	return functions, ""
}

func (t tree) usb() (devices []*argonv1.HostDevice) {
	for _, port := range t.list(usbDevices) {
		read := func(name string) string { return t.read(usbDevices, port, name) }
		if vendor := read("idVendor"); vendor != "" && read("bDeviceClass") != usbHubClass { // Interfaces have no vendor.
			devices = append(devices, &argonv1.HostDevice{
				Bus: usbBus, Address: port, Id: vendor + ":" + read("idProduct"),
				Description: fmt.Sprintf("%.60s", strings.ToValidUTF8(read("product"), "?")),
			})
		}
	}
	return devices
}

// addresses returns the sysfs names of a device and of its other functions.
func addresses(d *argonv1.HostDevice) []string {
	return append([]string{d.GetAddress()}, d.GetFunctions()...)
}
