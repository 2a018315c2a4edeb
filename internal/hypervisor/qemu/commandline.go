package qemu

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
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
	if strings.ContainsAny(s.Machine, "=,") {
		return nil, fmt.Errorf("invalid machine type %.64q", s.Machine)
	}
	args := []string{
		"-name", "guest=" + escape(s.Name),
		"-nodefaults", "-no-user-config",
		"-machine", machineType(s),
		"-smp", processors(s),
		"-m", memory(s),
		"-display", "none",
		"-rtc", "base=" + clockBase(s.Model),
		"-global", powerManagement(s.Model.Chipset) + ".disable_s3=1",
		"-global", powerManagement(s.Model.Chipset) + ".disable_s4=1",
		"-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
		"-msg", "timestamp=on",
		"-action", "shutdown=pause",
		"-S",
	}
	args = append(args, accelArgs(s.Acceleration, s.Processor)...)
	args = append(args,
		"-chardev", "socket,id=monitor,server=on,wait=off,path="+escape(monitorSocket(s.Dir)),
		"-mon", "chardev=monitor,mode=control",
		"-chardev", "socket,id=console,server=on,wait=off,path="+escape(consoleSocket(s.Dir))+
			",logappend=on,logfile="+escape(consoleLog(s.Dir)),
		"-serial", "chardev:console",
	)
	if !s.Model.Plain {
		args = append(args, randomArgs(s)...)
	}
	if s.Hotplug.CPUs > 0 { // QEMU defaults to one queue per boot vCPU, and that count could differ on a migration target
		args = append(args, "-global", fmt.Sprintf("virtio-blk-pci.num-queues=%d", s.Hotplug.CPUs))
	}
	if s.Generation != "" {
		args = append(args, "-device", "vmgenid,guid="+escape(s.Generation))
	}
	args = append(args, screenArgs(s)...)
	if !s.Model.Plain {
		args = append(args, agentArgs(s.Dir)...)
	}
	disks, err := json.Marshal(map[string]any{"qom-type": "throttle-group", "id": throttleID, "limits": throttleLimits(s.Limits)})
	if err != nil {
		return nil, fmt.Errorf("encode disk limits: %w", err)
	}
	args = append(args, "-object", string(disks))
	var devices []string
	place := 0
	for _, d := range s.Disks {
		node, err := diskArgs(d)
		if err != nil {
			return nil, err
		}
		args = append(args, node...)
		if !inDrive(d) && !isStore(d) {
			devices = append(devices, "-device", diskDevice(d, place, s.Model.Chipset).text())
			place++
		}
	}
	if s.Firmware == hypervisor.UEFI {
		firmware, err := firmwareArgs(s)
		if err != nil {
			return nil, err
		}
		args = append(args, firmware...)
	}
	args = append(append(args, modelArgs(s)...), devices...)
	if s.Seed != "" {
		args = append(args, seedArgs(s)...)
	}
	return append(args, networkArgs(s.Model.Chipset, s.Networks, s.Ports, noOutbound)...), nil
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

// property is a device property. Its value is a string or a number.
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
	args := []string{"-vnc", "unix:" + escape(displaySocket(s.Dir)), "-device", displays[s.Model.Display] + "," + addr(slotScreen).String()}
	if s.Model.Pointer == hypervisor.VirtIOPointer {
		args = append(args, "-device", "virtio-tablet-pci,"+sharedSlotAddr(slotPointer, hasUSB(s)))
	}
	return args
}

func clockBase(m hypervisor.Model) string {
	if m.LocalTime {
		return "localtime"
	}
	return "utc"
}

// powerManagement returns the chipset's device that provides the guest's sleep states.
func powerManagement(c hypervisor.Chipset) string {
	if c == hypervisor.Q35 {
		return "ICH9-LPC"
	}
	return "PIIX4_PM"
}

// agentArgs returns the arguments for the channel that qemu-guest-agent uses.
func agentArgs(dir string) []string {
	return []string{
		"-chardev", "socket,id=" + agentID + ",server=on,wait=off,path=" + escape(agentSocket(dir)),
		"-device", "virtio-serial-pci,id=channels," + addr(slotAgent).String(),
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
	case s.Model.Plain:
		device = properties{{"driver", "usb-storage"}, {"bus", "usb.0"}, {"drive", "seed"}, {"serial", "seed"}}
	case s.Model.Chipset == hypervisor.Q35: // Q35 has built-in devices in slotSeed
		device[3] = addr(slotController)
	}
	return []string{"-blockdev", "driver=file,node-name=seed,read-only=on,filename=" + escape(s.Seed), "-device", device.text()}
}

func accelArgs(a hypervisor.Acceleration, p hypervisor.Processor) []string {
	if a == hypervisor.KVM {
		return []string{"-accel", "kvm", "-cpu", processor(p)}
	}
	// Disable five-level page tables, which have no benefit here and make emulation slower.
	return []string{"-accel", fmt.Sprintf("tcg,thread=multi,tb-size=%d", hypervisor.TranslationBytes>>20), "-cpu", "max,la57=off"}
}

// networkArgs gives each NIC its own QEMU user-mode network, which has outbound access unless
// noOutbound is set.
func networkArgs(chipset hypervisor.Chipset, networks []hypervisor.Network, ports []hypervisor.Port, noOutbound bool) []string {
	if len(networks) == 0 {
		networks = []hypervisor.Network{{}}
	}
	var args []string
	for _, n := range networks {
		if n.Kind == hypervisor.Tap {
			continue // guest.addTaps passes the file descriptor later
		}
		var user strings.Builder
		fmt.Fprintf(&user, "user,id=%s", networkID(n.Slot))
		if noOutbound {
			user.WriteString(",restrict=on")
		}
		if n.Slot == 0 {
			for _, p := range ports {
				fmt.Fprintf(&user, ",hostfwd=%s:%s:%d-:%d", p.Protocol(), p.HostAddress, p.HostPort, p.GuestPort)
			}
		} else {
			user.WriteString(",net=" + subnet(n.Slot))
		}
		args = append(args, "-netdev", user.String(), "-device", networkDevice(n, chipset).text())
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
	return p
}

func nicID(slot int) string { return fmt.Sprintf("card%d", slot) }

// escape escapes the commas in a QEMU option value.
func escape(s string) string { return strings.ReplaceAll(s, ",", ",,") }
