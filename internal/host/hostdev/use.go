package hostdev

import (
	"cmp"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file detects whether the host is using a device.

const (
	netClass   = "sys/class/net"
	blockClass = "sys/class/block"
)

// use is an active network interface, disk or USB device of the host.
type use struct{ sysfsPath, reason string }

// provides reports whether a path in sysfs belongs to a device or to one of its descendants.
func provides(d *argonv1.HostDevice, sysfsPath string) bool {
	return slices.ContainsFunc(addresses(d), func(a string) bool { return strings.Contains(sysfsPath+"/", "/"+a+"/") })
}

// uses returns the uses that can be detected without opening a device.
func (t tree) uses() (found []use) {
	for _, name := range t.list(netClass) {
		path := t.target(netClass, name)
		if strings.Contains(path, "/virtual/") {
			continue
		}
		if flags, _ := strconv.ParseUint(t.read(netClass, name, "flags"), 0, 32); flags&unix.IFF_UP != 0 {
			found = append(found, use{path, "network interface " + name + " is up"})
		} else if master := t.linkName(netClass, name, "master"); master != "" {
			found = append(found, use{path, "network interface " + name + " belongs to " + master})
		}
	}
	for _, name := range t.list(usbDevices) {
		if port, _, _ := strings.Cut(name, ":"); t.linkName(usbDevices, name, "driver") == "usbfs" {
			// Only the controller counts as used, so that a machine can restart with its own device.
			hub := filepath.Join(t.target(usbDevices, name), "../..")
			found = append(found, use{hub, "a guest or a process has claimed USB device " + port})
		}
	}
	active := strings.Fields(t.read("proc/self/mountinfo") + " " + t.read("proc/swaps"))
	for name, path := range t.disks() {
		if slices.Contains(active, t.read(blockClass, name, "dev")) || slices.Contains(active, "/dev/"+name) {
			found = append(found, use{path, "disk " + name + " is mounted or used for swap"})
		} else if holders := t.list(blockClass, name, "holders"); len(holders) > 0 {
			found = append(found, use{path, "disk " + name + " belongs to " + holders[0]})
		}
	}
	return found
}

// nvmePath matches a controller's hidden path to a multipath NVMe namespace, such as nvme0c1n2.
var nvmePath = regexp.MustCompile(`^(nvme\d+)c\d+(n\d+)$`)

// disks yields the name of each physical disk and partition, with a sysfs path below its controller.
func (t tree) disks() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		all := t.list(blockClass)
		for _, entry := range all {
			path, names := t.target(blockClass, entry), []string{entry}
			if strings.Contains(path, "/virtual/") {
				continue
			}
			if disk := nvmePath.ReplaceAllString(entry, "$1$2"); disk != entry {
				names = slices.DeleteFunc(slices.Clone(all), func(n string) bool { return n != disk && !strings.HasPrefix(n, disk+"p") })
			}
			for _, name := range names {
				if !yield(name, path) {
					return
				}
			}
		}
	}
}

// hostUse describes how the host uses a device, or returns "".
func (t tree) hostUse(d *argonv1.HostDevice, uses []use) string {
	for _, u := range uses {
		if provides(d, u.sysfsPath) {
			return inUse(u.reason)
		}
	}
	dir := pciDevices
	if d.GetBus() == usbBus {
		dir = usbDevices
	}
	for _, address := range addresses(d) {
		switch driver := t.linkName(dir, address, "driver"); {
		case t.read(dir, address, "boot_vga") == "1" && driver != vfioDriver:
			return inUse("it is the boot display")
		case cmp.Or(t.read(dir, address, "sriov_numvfs"), "0") != "0":
			return inUse("it has SR-IOV virtual functions")
		case driver == "nvidia" || driver == "pciback": // The users of these drivers do not appear in sysfs.
			return inUse("it is bound to the " + driver + " driver")
		case t.hasForeignInterface(dir, address):
			return inUse("its network interface is in another namespace")
		}
	}
	return ""
}

func inUse(reason string) string { return "in use by the host: " + strings.ToValidUTF8(reason, "?") }

// hasForeignInterface reports whether a device has an empty "net" directory. Sysfs hides the
// interfaces of other network namespaces.
func (t tree) hasForeignInterface(dir, address string) bool {
	for _, child := range append(t.list(dir, address), ".") {
		if child == "." || strings.HasPrefix(child, "virtio") || strings.HasPrefix(child, address+":") {
			if entries, err := os.ReadDir(t.path(dir, address, child, "net")); err == nil && len(entries) == 0 {
				return true
			}
		}
	}
	return false
}

// checkIdle returns an error if the kernel or a process holds a device open. It runs only before a
// handover, because it is slow and its exclusive opens could make a concurrent mount fail.
func (t tree) checkIdle(d *argonv1.HostDevice) error {
	nodes := t.characterNodes(d)
	for name, path := range t.disks() {
		if !provides(d, path) {
			continue
		}
		nodes["/dev/"+name] = true
		f, err := os.OpenFile(t.path("dev", name), os.O_RDONLY|os.O_EXCL|unix.O_NONBLOCK, 0)
		if errors.Is(err, unix.EBUSY) { // This covers ZFS, and mounts in other namespaces.
			return errors.New(inUse("disk " + name + " is busy"))
		}
		if err == nil {
			_ = f.Close()
		}
	}
	for _, pid := range t.list("proc") {
		for _, fd := range t.list("proc", pid, "fd") {
			if node := t.target("proc", pid, "fd", fd); nodes[node] {
				return errors.New(inUse("process " + pid + " has opened " + node))
			}
		}
	}
	return nil
}

// characterNodes returns the paths of a device's character devices. It omits input devices, because
// systemd-logind holds every keyboard open.
func (t tree) characterNodes(d *argonv1.HostDevice) map[string]bool {
	const dir = "sys/dev/char"
	nodes := map[string]bool{"/dev/vfio/" + d.GetIommuGroup(): true}
	for _, number := range t.list(dir) {
		if !provides(d, t.target(dir, number)) {
			continue
		}
		if node := t.nodeOf(dir, number); node != "" && !strings.HasPrefix(node, "/dev/input/") {
			nodes[node] = true
		}
	}
	return nodes
}

// nodeOf returns the path of the device node for an entry in sysfs, or "".
func (t tree) nodeOf(dir, entry string) string {
	for line := range strings.Lines(t.read(dir, entry, "uevent")) {
		if name, ok := strings.CutPrefix(line, "DEVNAME="); ok {
			return "/dev/" + strings.TrimSpace(name)
		}
	}
	return ""
}
