package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// diskReader is a boot sector that copies the first 16 bytes of the second and the third disk to
// the serial port. The BIOS reads them with DMA. Linux would take minutes under nested emulation.
var diskReader = []byte{
	0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0, 0xfc, // xor ax,ax; mov ds,ax; mov es,ax; cld
	0xba, 0x81, 0x00, // mov dx,0x81
	0x52, 0xb8, 0x01, 0x02, 0xb9, 0x01, 0x00, // next: push dx; mov ax,0x201; mov cx,1
	0xbb, 0x00, 0x80, 0xcd, 0x13, // mov bx,0x8000; int 0x13
	0x89, 0xde, 0xb9, 0x10, 0x00, // mov si,bx; mov cx,16
	0xba, 0xf8, 0x03, 0xf3, 0x6e, // mov dx,0x3f8; rep outsb
	0x5a, 0x42, 0x80, 0xfa, 0x83, 0x72, 0xe3, // pop dx; inc dx; cmp dl,0x83; jb next
	0xfa, 0xf4, // cli; hlt
	510: 0x55, 0xaa,
}

// smallDisk returns the path of a raw disk image that begins with the given content.
func smallDisk(t *testing.T, content []byte) string {
	path := filepath.Join(t.TempDir(), "disk.img")
	must(t, errors.Join(os.WriteFile(path, content, 0o600), os.Truncate(path, 8<<20)))
	return path
}

// iommuHost returns a host with an IOMMU, huge pages, a USB drive and three identical NVMe
// controllers. It has mounted the disk in slot 0x10, and holds the disk in slot 0x11 open.
func iommuHost(t *testing.T, index int, name string) harness.DebianHost {
	const modules = "/usr/lib/x86_64-linux-gnu/qemu/"
	h := harness.DebianHost{
		Index: index,
		Files: []string{
			"/usr/bin/qemu-system-x86_64", modules + "accel-tcg-x86_64.so", modules + "hw-usb-host.so",
			"/usr/share/seabios", "/usr/share/qemu/kvmvapic.bin", "/usr/share/qemu/keymaps",
		},
		Modules:  []string{"crc32c_generic", "nvme", "xhci-pci", "vfio_iommu_type1", "vfio-pci"},
		Hardware: []string{"-machine", "q35", "-device", "intel-iommu,intremap=on", "-device", "qemu-xhci"},
		Setup: `export PATH=$PATH:/usr/bin
			echo 24 >/proc/sys/vm/nr_hugepages
			disk() { basename /sys/bus/pci/devices/0000:00:$1.0/nvme/*/nvme*n1; }
			until [ -b /dev/$(disk 10) -a -b /dev/$(disk 11) ]; do sleep 1; done
			mkfs.ext4 -q /dev/$(disk 10) && mkdir /mnt && mount /dev/$(disk 10) /mnt
			sleep 9999 </dev/$(disk 11) &`,
	}
	for id, device := range map[string]string{"mounted": "nvme,addr=0x10", "open": "nvme,addr=0x11", "nvme": "nvme,addr=0x12", "usb": "usb-storage"} {
		h.Hardware = append(h.Hardware,
			"-drive", "if=none,format=raw,id="+id+",file="+smallDisk(t, fmt.Appendf(nil, "%-16s", id+" of "+name)),
			"-device", device+",serial="+id+",drive="+id)
	}
	return h
}

// TestPassthrough runs a machine with PCI and USB devices, huge pages and a pinned CPU on nested
// servers.
func TestPassthrough(t *testing.T) {
	harness.NeedRoot(t)
	c := operator{harness.Up(t, devcluster.Options{Servers: 1, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(45 * time.Second)}})}
	readsDisksOf := func(machine, server string) {
		t.Helper()
		c.awaitOutput("machine ls", machine+` +running +`+server)
		console := c.Console(c.S(1), machine)
		console.Expect("nvme of " + server)
		console.Expect("usb of " + server)
		t.Logf("%s has read the disks of %s\n%s", machine, server, c.run("device-pool devices"))
	}
	iommuHost(t, 0, "east").Join(c.Cluster, "east", "--roles", "compute")
	c.run("image import reader " + smallDisk(t, diskReader) + " --format raw")
	c.run("device-pool create ssd --pci 1b36:0010")
	c.run("device-pool create stick --usb 46f4:0001")
	c.awaitOutput("device-pool devices --on east", `(?s)eth0 is up.*00:10.0[^\n]*is mounted.*00:1f.2[^\n]*group also contains`)

	const options = " --image reader --replicas 1 --network user --memory 32MiB --stop-timeout 1s --no-wait"
	c.run("machine create one --host-device ssd,stick --huge-pages 2MiB --cpuset 0" + options)
	readsDisksOf("one", "east")
	c.awaitOutput("events", "has opened /dev/nvme")
	c.awaitOutput("server show east", "each machine runs as its own user")
	c.awaitOutput("device-pool devices --on east", `00:12.0 .* vfio-pci .* used by machine one`)
	c.refuses("machine create two --host-device stick"+options, "a free device from pool stick")
	c.refuses("machine create two --huge-pages 2MiB"+options, "free in huge pages")
	c.refuses("device-pool rm ssd", "used by machine one")
	for _, verb := range []string{"migrate", "checkpoint", "suspend"} {
		c.refuses("machine "+verb+" one", "passed-through host devices")
	}

	powerOffWest := iommuHost(t, 1, "west").Join(c.Cluster, "west", "--roles", "compute")
	c.awaitOutput("device-pool show stick", `west/\S+: free`)
	c.run("server drain east --yes")
	readsDisksOf("one", "west")
	c.awaitOutput("device-pool devices --on east", `00:12.0 .* nvme .* free`)
	c.run("server activate east")
	powerOffWest()
	readsDisksOf("one", "east")

	c.run("machine stop one --force")
	c.awaitOutput("device-pool show stick", `east/\S+: free`)
	c.run("machine create two --chipset q35 --host-device ssd,stick" + options)
	readsDisksOf("two", "east")
}
