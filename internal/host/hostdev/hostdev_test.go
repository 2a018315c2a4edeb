package hostdev

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// newHost returns a Manager for a sysfs tree with a two-function PCI device that provides a NIC, a
// multipath NVMe disk and a render node. An entry is PATH=CONTENT or PATH->TARGET.
func newHost(t *testing.T, changes ...string) *Manager {
	root := t.TempDir()
	expand := strings.NewReplacer("$F0", pciDevices+"/0000:01:00.0", "$F1", pciDevices+"/0000:01:00.1", "$GROUP", "sys/kernel/iommu_groups/7", "$ROOT", root)
	for _, entry := range append([]string{
		"$F0/class=0x030000", "$F0/vendor=0x10de", "$F0/device=0x2204", "$F0/iommu_group->$ROOT/$GROUP", "$F0/driver->vfio-pci",
		"$F1/class=0x040300", "$F1/iommu_group->$ROOT/$GROUP", "$F1/driver->vfio-pci",
		pciDevices + "/0000:00:01.0/class=0x060400", pciDrivers + "/vfio-pci/bind=", "dev/vfio/7=",
		"$GROUP/devices/0000:00:01.0=", "$GROUP/devices/0000:01:00.0=", "$GROUP/devices/0000:01:00.1=",
		"$F1/net/eth1/flags=0x1002", "sys/class/net/eth1->$ROOT/$F1/net/eth1",
		"sys/class/block/nvme0c0n1->$ROOT/$F0/nvme0c0n1", "sys/virtual/p2/dev=259:2", "sys/class/block/nvme0n1p2->$ROOT/sys/virtual/p2",
		"$F0/drm/uevent=DEVNAME=dri/renderD128", "sys/dev/char/226:128->$ROOT/$F0/drm",
	}, changes...) {
		name, value, link := strings.Cut(entry, "->")
		if !link {
			name, value, _ = strings.Cut(entry, "=")
		}
		path := filepath.Join(root, expand.Replace(name))
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.RemoveAll(path))
		if link {
			err = errors.Join(err, os.Symlink(expand.Replace(value), path))
		} else {
			err = errors.Join(err, os.WriteFile(path, []byte(value), 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return New(Options{Root: root, Dir: t.TempDir(), User: func(string) uint32 { return uint32(os.Geteuid()) }, Now: time.Now})
}

func allocation() []*argonv1.HostDevice {
	return []*argonv1.HostDevice{{Address: "0000:01:00.0", Id: "10de:2204"}}
}

func TestUnsafeDevicesAreRefused(t *testing.T) {
	for want, changes := range map[string][]string{
		"eth1 is up":                     {"$F1/net/eth1/flags=0x1003"},
		"eth1 belongs to bond0":          {"$F1/net/eth1/master->bond0"},
		"nvme0n1p2 is mounted":           {"proc/self/mountinfo=30 1 259:2 / / rw - ext4 /dev/root rw"},
		"used for swap":                  {"proc/swaps=/dev/nvme0n1p2 partition"},
		"belongs to dm-0":                {"sys/virtual/p2/holders/dm-0="},
		"claimed USB device 1-2":         {"$F1/usb1/1-2/1-2:1.0/driver->usbfs", usbDevices + "/1-2:1.0->$ROOT/$F1/usb1/1-2/1-2:1.0"},
		"boot display":                   {"$F0/boot_vga=1", "$F0/driver->i915"},
		"virtual functions":              {"$F0/sriov_numvfs=4"},
		"has opened /dev/dri/renderD128": {"proc/42/fd/3->/dev/dri/renderD128"},
		"has opened /dev/vfio/7":         {"proc/42/fd/3->/dev/vfio/7"},
		"also contains 0000:02:00.0":     {"$GROUP/devices/0000:02:00.0="},
		"no IOMMU group":                 {"$F0/iommu_group="},
		"no device with ID":              {"$F0/device=0x1234"},
	} {
		m := newHost(t, changes...)
		if _, err := m.Claim(t.Context(), "guest", allocation()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Claim returned %v, want %q", err, want)
		}
		if got := m.Inventory().GetDevices()[0].GetProblem(); !strings.Contains(got, want) {
			t.Errorf("the inventory reports %q, want %q", got, want)
		}
	}
}

func TestClaimsAreExclusiveAcrossRestarts(t *testing.T) {
	m := newHost(t)
	if devices := m.Inventory().GetDevices(); len(devices) != 1 {
		t.Fatalf("got %v, want one device for both functions", devices)
	}
	claims, err := m.Claim(t.Context(), "first", allocation())
	if err != nil || len(claims[0].Functions) != 2 {
		t.Fatalf("Claim returned %v, %v", claims, err)
	}
	m = New(m.opts)
	if _, err := m.Claim(t.Context(), "second", allocation()); err == nil {
		t.Fatal("two guests hold the device")
	}
	if err := m.Release("first"); err != nil && os.Geteuid() == 0 { // Only root can return the node to root.
		t.Fatal(err)
	}
	if _, err := m.Claim(t.Context(), "second", allocation()); err != nil {
		t.Fatal(err)
	}
}
