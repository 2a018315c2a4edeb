package qemu

import (
	"cmp"
	"fmt"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
)

// This file configures emulated hardware for guests without virtio drivers.

// controllerID is the device ID of a disk controller that is not built into the chipset.
const controllerID = "disks-at"

// displays maps display models to QEMU drivers.
var displays = map[hypervisor.Display]string{hypervisor.VGA: "VGA", hypervisor.Cirrus: "cirrus-vga", hypervisor.VMware: "vmware-svga"}

// machineType returns the value of QEMU's -machine option.
func machineType(s hypervisor.Spec) string {
	kind := string(cmp.Or(s.Model.Chipset, "pc"))
	if s.MachineVersion != "" {
		kind = fmt.Sprintf("pc-%s-%s", cmp.Or(s.Model.Chipset, "i440fx"), s.MachineVersion)
	}
	return escape(cmp.Or(s.Machine, kind)) + ",hpet=off,usb=off,vmport=off" + pflash(s)
}

// modelArgs returns the arguments for the devices that attach to the chipset rather than to PCI
// slots.
func modelArgs(s hypervisor.Spec) []string {
	var args []string
	if s.Model.Chipset == hypervisor.Q35 {
		args = append(args, portArgs()...)
	}
	if c := controller(s); c != "" {
		args = append(args, "-device", c+",id="+controllerID+","+addr(slotController).String())
	}
	if hasUSB(s) {
		at := addr(slotPointer).String()
		if s.Model.Pointer == hypervisor.VirtIOPointer { // the tablet occupies function 0
			at += ".1"
		}
		args = append(args, "-device", "piix3-usb-uhci,id=usb,"+at)
	}
	if s.Model.Pointer == hypervisor.USB {
		args = append(args, "-device", "usb-tablet,bus=usb.0")
	}
	if s.Model.USBKeyboard {
		args = append(args, "-device", "usb-kbd,bus=usb.0")
	}
	if _, has := diskIn(s, hypervisor.TPMStore); has {
		args = append(args, "-chardev", "socket,id=tpm,fd="+tpm.Descriptor, "-tpmdev", "emulator,id=tpm,chardev=tpm",
			"-device", "tpm-tis,tpmdev=tpm")
	}
	return append(args, driveArgs(s)...)
}

func hasUSB(s hypervisor.Spec) bool {
	return s.Model.Pointer == hypervisor.USB || s.Model.USBKeyboard || s.Model.Plain && s.Seed != ""
}

// controller returns the QEMU driver of the disk controller that the guest needs, or "" if it needs
// none.
func controller(s hypervisor.Spec) string {
	for _, d := range s.Disks {
		switch {
		case d.Bus == hypervisor.SCSI:
			return "lsi53c895a"
		case d.Bus == hypervisor.SATA && s.Model.Chipset != hypervisor.Q35:
			return "ich9-ahci"
		}
	}
	return ""
}

// portArgs returns the QEMU arguments for the PCIe root ports into which NICs are plugged. Root
// ports are needed because the chipset's root bus does not support hotplug. All of the ports are
// PCI functions of a single device.
func portArgs() []string {
	var args []string
	for slot := range hypervisor.MaxNetworks {
		p := properties{
			{"driver", "pcie-root-port"},
			{"id", portID(slot)},
			{"chassis", slot + 1},
			{"addr", fmt.Sprintf("%#x.%d", slotNetwork, slot)},
		}
		if slot == 0 {
			p = append(p, property{"multifunction", "on"})
		}
		args = append(args, "-device", p.text())
	}
	return args
}

func portID(slot int) string { return fmt.Sprintf("port%d", slot) }

// diskOn returns an emulated disk's driver and address. IDE and SATA have few ports and no hotplug, so
// their disks are addressed by n, the disk's position among the guest's disks. Addressing them by
// Disk.Slot would waste ports, because removable media and firmware volumes also occupy slots.
func diskOn(d hypervisor.Disk, n int, chipset hypervisor.Chipset) properties {
	switch d.Bus {
	case hypervisor.SCSI:
		return properties{{"driver", "scsi-hd"}, {"bus", controllerID + ".0"}, {"scsi-id", d.Slot}}
	case hypervisor.NVMe:
		return properties{{"driver", "nvme"}, addr(slotDisk + d.Slot)}
	case hypervisor.SATA:
		if chipset == hypervisor.Q35 {
			return properties{{"driver", "ide-hd"}, {"bus", fmt.Sprintf("ide.%d", n)}}
		}
		return properties{{"driver", "ide-hd"}, {"bus", fmt.Sprintf("%s.%d", controllerID, n)}}
	}
	place := []struct{ bus, unit int }{{0, 0}, {0, 1}, {1, 1}}[min(n, 2)]
	return properties{{"driver", "ide-hd"}, {"bus", fmt.Sprintf("ide.%d", place.bus)}, {"unit", place.unit}}
}

// nics maps NIC models to QEMU drivers.
var nics = map[hypervisor.NIC]string{
	hypervisor.VirtIONIC: "virtio-net-pci", hypervisor.E1000E: "e1000e", hypervisor.E1000: "e1000",
	hypervisor.RTL8139: "rtl8139", hypervisor.PCnet: "pcnet", hypervisor.NE2K: "ne2k_pci",
}
