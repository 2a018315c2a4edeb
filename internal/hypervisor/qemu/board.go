package qemu

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file builds the machines of architectures other than x86-64 from the rows of hardware.Boards.
// They have a serial console and no screen.

// Advertise implements hypervisor.Advertiser.
func (h *Hypervisor) Advertise(s *argonv1.Server) error {
	for _, b := range hardware.Boards() {
		_, err := h.binary(&b)
		record.SetCapability(s, b.Capability, err == nil)
	}
	return nil
}

// board adds QEMU's device names and addresses to a hardware.Board.
type board struct{ *hardware.Board }

func boardOf(s hypervisor.Spec) board { return board{hardware.BoardOf(s.Model.Architecture)} }

// board returns the board of a running guest, which an earlier daemon may have started.
func (mon *monitor) board(ctx context.Context) (board, error) {
	var target struct {
		Arch string `json:"arch"`
	}
	if err := mon.execute(ctx, "query-target", &target); err != nil {
		return board{}, err
	}
	for _, b := range hardware.Boards() {
		if b.Emulator == "qemu-system-"+target.Arch {
			return board{&b}, nil
		}
	}
	return board{}, fmt.Errorf("guest %s: unknown architecture %.32q", mon.id, target.Arch)
}

// machineArgs returns the arguments for the machine type and the CPU.
func (b board) machineArgs(s hypervisor.Spec) []string {
	options := []string{escape(cmp.Or(s.Machine, b.Machine)), b.Options, "usb=off,graphics=off" + pflash(s)}
	accel, cpu := fmt.Sprintf("tcg,tb-size=%d", hypervisor.TranslationBytes>>20), b.CPU
	if s.Acceleration == hypervisor.KVM {
		accel, cpu, options[1] = "kvm", "host", b.KVMOptions
	}
	args := []string{"-machine", strings.Join(slices.DeleteFunc(options, func(o string) bool { return o == "" }), ","), "-accel", accel}
	if cpu != "" {
		args = append(args, "-cpu", cpu)
	}
	return args
}

// deviceArgs returns the arguments for all devices except disks and NICs.
func (b board) deviceArgs(s hypervisor.Spec) (args []string) {
	if b.Transport == hardware.PCIExpress {
		args = portArgs()
	}
	if b.Transport != hardware.NoVirtio {
		args = append(args, "-object", "rng-builtin,id=random", "-device", b.virtio("rng", slotRandom, property{"rng", "random"}).text())
		args = append(args, agentArgs(s.Dir, b)...)
	}
	if b.FirmwareFile != "" && !b.UEFI() && s.Kernel.Path == "" {
		args = append(args, "-kernel", b.FirmwareFile) // This is a boot loader that QEMU's own firmware starts.
	}
	if s.Seed != "" {
		args = append(args, "-blockdev", seedNode(s), "-device",
			b.virtio("blk", slotSeed, property{"drive", "seed"}, property{"serial", "seed"}).text())
	}
	if s.Model.CDDrive {
		args = append(args, b.cdArgs(s)...)
	}
	return args
}

func (b board) cdArgs(s hypervisor.Spec) (args []string) {
	drive := properties{{"driver", "scsi-cd"}, {"scsi-id", 6}}
	switch {
	case b.Transport != hardware.NoVirtio:
		args = []string{"-device", b.virtio("scsi", slotController).text()}
	case b.DiskBus == argonv1.DiskBus_DISK_BUS_IDE:
		drive = properties{{"driver", "ide-cd"}, {"bus", "ide.1"}, {"unit", 0}}
	}
	if d, has := diskIn(s, hypervisor.CDDrive); has {
		drive = append(drive, property{"drive", diskNode(d.Slot)})
	}
	if b.Transport == hardware.NoVirtio && cmp.Or(s.Model.BootOnce, s.Model.Boot) == hypervisor.FromCD {
		args = append(args, "-boot", "order=d") // The firmware of these boards ignores boot indexes.
	}
	return append(args, "-device", append(drive, property{"id", cdID}, property{"bootindex", fallbackBootIndex[hypervisor.FromCD]}).text())
}

// virtio returns a virtio device of the given kind, such as "blk", in a fixed slot.
func (b board) virtio(kind string, slot int, more ...property) properties {
	driver, address := "virtio-"+kind+"-pci", addr(slot)
	if b.Transport == hardware.CCW {
		driver, address = "virtio-"+kind+"-ccw", property{"devno", fmt.Sprintf("fe.0.%04x", slot)}
	}
	return slices.Concat(properties{{"driver", driver}}, more, properties{address})
}

// diskOn returns the driver and the address of a guest's nth disk.
func (b board) diskOn(d hypervisor.Disk, n int, chipset hypervisor.Chipset) properties {
	switch {
	case d.Bus == hypervisor.VirtIO:
		return b.virtio("blk", slotDisk+d.Slot)
	case d.Bus == hypervisor.SCSI && !b.IsPC(): // The controller is built in.
		return properties{{"driver", "scsi-hd"}, {"scsi-id", n}}
	}
	return diskOn(d, n, chipset)
}

// networkDevice returns the properties of a NIC.
func (b board) networkDevice(n hypervisor.Network, chipset hypervisor.Chipset) properties {
	var p properties
	switch b.Transport {
	case hardware.PCI:
		return networkDevice(n, chipset)
	case hardware.PCIExpress:
		return networkDevice(n, hypervisor.Q35) // The board has the same root ports.
	case hardware.CCW:
		p = b.virtio("net", slotNetwork+n.Slot, property{"host_mtu", n.MTU})
	case hardware.NoVirtio:
		p = properties{{"driver", b.NIC}, {"romfile", ""}}
	}
	for _, optional := range (properties{{"bus", b.NICBus}, {"mac", n.MAC}}) {
		if optional.value != "" {
			p = append(p, optional)
		}
	}
	return append(p, property{"id", nicID(n.Slot)}, property{"netdev", networkID(n.Slot)})
}

// hubArgs returns the arguments for a NIC on a board without hotplug. QEMU receives the TAP device
// only after it has built the machine, so the NIC is connected to a hub that connectHub completes.
func (b board) hubArgs(n hypervisor.Network) []string {
	return []string{"-netdev", fmt.Sprintf("hubport,id=%s,hubid=%d", networkID(n.Slot), n.Slot), "-device", b.networkDevice(n, "").text()}
}

func (g *guest) connectHub(ctx context.Context, n hypervisor.Network) error {
	tap := networkID(n.Slot) + "-tap"
	args, err := g.monitor.passTap(ctx, n, tap)
	if err != nil {
		return err
	}
	if err := g.monitor.executeWith(ctx, "netdev_add", args, nil); err != nil {
		return err
	}
	return g.monitor.executeWith(ctx, "netdev_add", map[string]any{
		"type": "hubport", "id": tap + "-port", "hubid": n.Slot, "netdev": tap,
	}, nil)
}

// checkScreen returns an error if the guest has no screen.
func (g *guest) checkScreen(ctx context.Context) error {
	b, err := g.monitor.board(ctx)
	if err == nil && !b.IsPC() {
		err = fmt.Errorf("a screen for %s machines is %w: use the serial console",
			record.FormatEnum(b.Architecture), hypervisor.ErrUnsupported)
	}
	return err
}
