package qemu

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
)

// reconnectTimeout is how long QEMU tries to reconnect a disk to its volume before it fails I/O. It
// is effectively infinite.
const reconnectTimeout = 365 * 24 * time.Hour

// openTimeout is how long QEMU waits for a volume's socket at startup.
const openTimeout = 20 * time.Second

// commandLine returns the QEMU arguments for a guest. The guest starts paused. QEMU also pauses
// instead of exiting when the guest powers off, so that a shutdown can be distinguished from a
// crash. noOutbound blocks the guest's outbound network access.
func commandLine(s hypervisor.Spec, noOutbound bool) ([]string, error) {
	// The machine type is untrusted, because it can come from another server. Reject values that
	// QEMU would parse as KEY=VALUE options.
	if name := s.Machine + s.MachineVersion; strings.ContainsAny(name, "=,") {
		return nil, fmt.Errorf("invalid machine type %.64q", name)
	}
	if err := checkCPUFeatures(s); err != nil {
		return nil, err
	}
	b := boardOf(s)
	args := []string{
		"-name", "guest=" + escape(s.Name),
		"-nodefaults", "-no-user-config",
		"-smp", processors(s),
		"-m", memory(s),
		"-display", "none",
		"-rtc", b.clock(s.Model),
		"-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
		"-msg", "timestamp=on",
		"-action", "shutdown=pause",
		"-S",
		"-chardev", "socket,id=monitor,server=on,wait=" + monitorWait(s) + ",path=" + escape(monitorSocket(s.Dir)),
		"-mon", "chardev=monitor,mode=control",
		"-chardev", "socket,id=console,server=on,wait=off,path=" + escape(serial.Socket(s.Dir)) +
			",logappend=on,logfile=" + escape(serial.LogPath(s.Dir)),
		"-serial", "chardev:console",
	}
	backends, disks, err := storageArgs(s)
	if err != nil {
		return nil, err
	}
	kernel, err := kernelArgs(s)
	if err != nil {
		return nil, err
	}
	if b.IsPC() {
		args = slices.Concat(args, pcArgs(s), backends, modelArgs(s), disks, seedArgs(s))
		args = slices.Concat(args, hugePageArgs(s), trackableArgs(s), hostDeviceArgs(s))
	} else {
		args = slices.Concat(args, b.machineArgs(s), backends, disks, b.deviceArgs(s))
	}
	return slices.Concat(args, kernel, networkArgs(s, noOutbound)), nil
}

// pcArgs returns the arguments for an x86-64 machine and its fixed devices.
func pcArgs(s hypervisor.Spec) []string {
	args := []string{
		"-machine", machineType(s),
		"-global", powerManagement(s.Model.Chipset) + ".disable_s3=1",
		"-global", powerManagement(s.Model.Chipset) + ".disable_s4=1",
	}
	args = append(args, accelArgs(s)...)
	if !s.Model.Plain {
		args = append(args, randomArgs(s)...)
	}
	if s.Hotplug.CPUs > 0 { // QEMU defaults to one queue per boot vCPU, and that count could differ on a migration target
		args = append(args, "-global", fmt.Sprintf("virtio-blk-pci.num-queues=%d", s.Hotplug.CPUs))
	}
	if s.Generation != "" {
		args = append(args, "-device", "vmgenid,guid="+escape(s.Generation))
	}
	if s.UUID != "" {
		args = append(args, "-uuid", s.UUID)
	}
	args = slices.Concat(args, screenArgs(s), watchdogArgs(s), balloonArgs(s))
	if !s.Model.Plain {
		args = append(args, agentArgs(s.Dir, boardOf(s))...)
	}
	return args
}

// storageArgs returns the arguments that connect to a guest's volumes and firmware, and the
// arguments for its disk devices.
func storageArgs(s hypervisor.Spec) (args, devices []string, err error) {
	disks, err := json.Marshal(map[string]any{"qom-type": "throttle-group", "id": throttleID, "limits": throttleLimits(s.Limits)})
	if err != nil {
		return nil, nil, fmt.Errorf("encode disk limits: %w", err)
	}
	args = append(args, "-object", string(disks))
	place := 0
	for _, d := range s.Disks {
		node, err := diskArgs(d)
		if err != nil {
			return nil, nil, err
		}
		args = append(args, node...)
		if !inDrive(d) && !isStore(d) {
			devices = append(devices, "-device", boardOf(s).diskDevice(d, place, s.Model.Chipset).text())
			place++
		}
	}
	if s.Firmware == hypervisor.UEFI {
		firmware, err := firmwareArgs(s)
		if err != nil {
			return nil, nil, err
		}
		args = append(args, firmware...)
	}
	return args, devices, nil
}

// PCI slots are fixed per device, so that adding a disk does not move the guest's NICs. Disks and
// NICs each have a range of slots.
const (
	slotScreen     = 0x02
	slotDisk       = 0x03
	slotController = 0x13
	slotNetwork    = 0x14
	slotRandom     = 0x1c
	slotAgent      = 0x1d
	slotPointer    = 0x1e
	slotSeed       = 0x1f
)

func addr(slot int) property { return property{"addr", fmt.Sprintf("%#x", slot)} }

// sharedSlotAddr returns the PCI address of a device whose slot may also hold a second PCI
// function.
func sharedSlotAddr(slot int, multifunction bool) string {
	if multifunction {
		return addr(slot).String() + ",multifunction=on"
	}
	return addr(slot).String()
}

// property is a device property. Its value is a string, a number or a Boolean.
type property struct {
	name  string
	value any
}

func (p property) String() string { return fmt.Sprintf("%s=%s", p.name, escape(fmt.Sprint(p.value))) }

// properties lists a device's properties, starting with its driver.
type properties []property

// text formats the properties for the command line.
func (p properties) text() string {
	parts := []string{fmt.Sprint(p[0].value)}
	for _, one := range p[1:] {
		parts = append(parts, one.String())
	}
	return strings.Join(parts, ",")
}

// args returns the properties as arguments for device_add.
func (p properties) args() map[string]any {
	args := map[string]any{}
	for _, one := range p {
		args[one.name] = one.value
	}
	return args
}

// screenArgs returns the QEMU arguments for the display, which is served only on a Unix socket, and
// for a pointing device with absolute coordinates.
func screenArgs(s hypervisor.Spec) []string {
	display := displays[s.Model.Display] + "," + sharedSlotAddr(slotScreen, s.Model.Watchdog || s.Model.Balloon)
	args := []string{"-vnc", "unix:" + escape(displaySocket(s.Dir)), "-device", display}
	if s.Model.Pointer == hypervisor.VirtIOPointer {
		args = append(args, "-device", "virtio-tablet-pci,"+sharedSlotAddr(slotPointer, hasUSB(s)))
	}
	return args
}

// watchdogArgs adds a watchdog and a panic device. Both only pause the guest, so that the agent learns of the
// crash even if it was not connected at the time. The 440FX has no free slot, so the watchdog shares the screen's.
func watchdogArgs(s hypervisor.Spec) []string {
	if !s.Model.Watchdog {
		return nil
	}
	return []string{
		"-device", "pvpanic", "-device", "i6300esb," + addr(slotScreen).String() + ".1",
		"-action", "panic=pause,watchdog=pause",
	}
}

// clock returns the value of the option -rtc.
func (b board) clock(m hypervisor.Model) string {
	options := "base=utc"
	if m.LocalTime {
		options = "base=localtime"
	}
	if b.IsPC() && m.ToleratePreemption {
		options += ",driftfix=slew" // Windows keeps time by counting RTC interrupts, so QEMU must replay missed interrupts.
	}
	return options
}

// powerManagement returns the chipset's device that provides the guest's sleep states.
func powerManagement(c hypervisor.Chipset) string {
	if c == hypervisor.Q35 {
		return "ICH9-LPC"
	}
	return "PIIX4_PM"
}

// agentArgs returns the arguments for the channel that qemu-guest-agent uses.
func agentArgs(dir string, b board) []string {
	return []string{
		"-chardev", "socket,id=" + agentID + ",server=on,wait=off,path=" + escape(agentSocket(dir)),
		"-device", b.virtio("serial", slotAgent, property{"id", "channels"}).text(),
		"-device", "virtserialport,bus=channels.0,chardev=" + agentID + ",name=org.qemu.guest_agent.0",
	}
}

// agentID is the chardev ID of the guest agent channel.
const agentID = "agent"

// seedArgs attaches the cloud-init seed image after the other disks. It is attached as a disk
// rather than a CD, so that kernels without a CD driver can find it.
//
// Guests without virtio drivers get it as a USB drive.
func seedArgs(s hypervisor.Spec) []string {
	device := properties{{"driver", "virtio-blk-pci"}, {"drive", "seed"}, {"serial", "seed"}, addr(slotSeed)}
	switch {
	case s.Seed == "":
		return nil
	case s.Model.Plain:
		device = properties{{"driver", "usb-storage"}, {"bus", "usb.0"}, {"drive", "seed"}, {"serial", "seed"}}
	case s.Model.Chipset == hypervisor.Q35: // Q35 has built-in devices in slotSeed
		device[3] = addr(slotController)
	}
	return []string{"-blockdev", seedNode(s), "-device", device.text()}
}

func seedNode(s hypervisor.Spec) string {
	return "driver=file,node-name=seed,read-only=on,filename=" + escape(s.Seed)
}

// networkArgs gives each NIC its own QEMU user-mode network, which has outbound access unless
// noOutbound is set.
func networkArgs(s hypervisor.Spec, noOutbound bool) []string {
	b, networks := boardOf(s), s.Networks
	if len(networks) == 0 && !s.NoDefaultNetwork {
		networks = []hypervisor.Network{{}}
	}
	var args []string
	for _, n := range networks {
		if n.Kind == hypervisor.Tap {
			if b.Transport == hardware.NoVirtio {
				args = append(args, b.hubArgs(n)...)
			}
			continue // guest.addTaps passes the file descriptor later
		}
		var user strings.Builder
		fmt.Fprintf(&user, "user,id=%s", networkID(n.Slot))
		if noOutbound {
			user.WriteString(",restrict=on")
		}
		if n.Slot == 0 {
			for _, p := range s.Ports {
				fmt.Fprintf(&user, ",hostfwd=%s:%s:%d-:%d", p.Protocol(), p.HostAddress, p.HostPort, p.GuestPort)
			}
		} else {
			user.WriteString(",net=" + subnet(n.Slot))
		}
		args = append(args, "-netdev", user.String(), "-device", b.networkDevice(n, s.Model.Chipset).text())
	}
	return args
}

// networkID returns the ID of a NIC's netdev backend.
func networkID(slot int) string { return fmt.Sprintf("net%d", slot) }

// subnet returns the user-mode subnet of an additional NIC. The first NIC uses QEMU's default,
// 10.0.2.0/24.
func subnet(slot int) string { return fmt.Sprintf("10.0.%d.0/24", 2+slot) }

func networkDevice(n hypervisor.Network, chipset hypervisor.Chipset) properties {
	place := addr(slotNetwork + n.Slot)
	if chipset == hypervisor.Q35 {
		place = property{"bus", portID(n.Slot)}
	}
	p := properties{{"driver", nics[n.NIC]}, {"id", nicID(n.Slot)}, {"netdev", networkID(n.Slot)}, place}
	if n.BootROM {
		p = append(p, property{"bootindex", fallbackBootIndex[hypervisor.FromNetwork]})
	} else {
		p = append(p, property{"romfile", ""})
	}
	if n.MAC != "" {
		p = append(p, property{"mac", n.MAC})
	}
	if n.MTU > 0 && n.NIC == hypervisor.VirtIONIC { // only virtio NICs can advertise an MTU
		p = append(p, property{"host_mtu", n.MTU})
	}
	return append(p, queueProperties(n)...)
}

func nicID(slot int) string { return fmt.Sprintf("card%d", slot) }

// escape escapes the commas in a QEMU option value.
func escape(s string) string { return strings.ReplaceAll(s, ",", ",,") }
