package machine

import (
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file sets up the network interfaces of guests.

// plug connects the machine's NICs and adds them to the guest spec.
func (l *launcher) plug(spec *hypervisor.Spec, m *catalogv1.Machine, h *argonv1.Hardware, kind hypervisor.NetworkKind) error {
	// A guest can eject all of its NICs. The default interface would then bypass the machine's networks and firewall.
	spec.NoDefaultNetwork = len(m.GetSpec().GetNetworks()) > 0
	for _, d := range h.GetNetworks() {
		n, err := l.connect(m, d, kind)
		if err != nil {
			return err
		}
		spec.Networks = append(spec.Networks, n)
	}
	return nil
}

// connect sets up one NIC. An interface that is in no network uses the hypervisor's user-mode networking. A NIC that
// the machine no longer has is disconnected.
func (l *launcher) connect(m *catalogv1.Machine, d *argonv1.Device, kind hypervisor.NetworkKind) (n hypervisor.Network, err error) {
	switch nic := record.InterfaceWithMAC(m.GetSpec().GetNetworks(), d.GetId()); {
	case nic == nil && !d.GetUserMode():
		n, err = l.networks.Plug(m, &argonv1.NetworkInterface{Mac: d.GetId()}, kind)
		n.MTU = int(d.GetMtu())
	case nic.GetNetworkId() != "":
		n, err = l.networks.Plug(m, nic, kind)
	}
	if err != nil {
		return n, fmt.Errorf("connect NIC %s: %w", d.GetId(), err)
	}
	n.MAC, n.Slot, n.NIC = d.GetId(), int(d.GetSlot()), hardware.NIC(m.GetSpec().GetModel())
	n.BootROM = n.Slot == 0 && hardware.BootsFromNetwork(m.GetSpec().GetModel(), m.GetAssignment().GetActiveHardware().GetBootOnce())
	return n, nil
}

// closeDevices releases the devices that connect opened. Call it once the guest has them or has
// failed to start.
func closeDevices(networks ...hypervisor.Network) {
	for _, n := range networks {
		for _, queue := range n.Queues {
			_ = queue.Close()
		}
		if n.Drop != nil {
			n.Drop()
		}
	}
}

// networkKind returns the kind of host device through which the guest's driver joins a network.
func (g *guest) networkKind() hypervisor.NetworkKind {
	if g.driver != nil && slices.Contains(g.driver.Capabilities().Networks, hypervisor.Veth) {
		return hypervisor.Veth
	}
	return hypervisor.Tap
}
