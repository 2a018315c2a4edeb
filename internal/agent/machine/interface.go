package machine

import (
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file gives guests their network interfaces.

// plug adds them to what a guest is made of.
func (l *launcher) plug(spec *hypervisor.Spec, m *argonv1.Machine, h *argonv1.Hardware) error {
	for _, d := range h.GetNetworks() {
		n, err := l.connect(m, d)
		if err != nil {
			return err
		}
		spec.Networks = append(spec.Networks, n)
	}
	return nil
}

// connect makes one of them. Those in no network are the hypervisor's own.
func (l *launcher) connect(m *argonv1.Machine, d *argonv1.Device) (hypervisor.Network, error) {
	n := hypervisor.Network{MAC: d.GetId()}
	i := slices.IndexFunc(m.GetSpec().GetNetworks(), func(i *argonv1.NetworkInterface) bool {
		return i.GetMac() == d.GetId() && i.GetNetworkId() != ""
	})
	if i >= 0 {
		var err error
		if n, err = l.networks.Plug(m, m.GetSpec().GetNetworks()[i]); err != nil {
			return n, fmt.Errorf("connect its network interface %s: %w", d.GetId(), err)
		}
	}
	n.Slot, n.NIC = int(d.GetSlot()), hardware.NIC(m.GetSpec().GetModel())
	n.BootROM = n.Slot == 0 && hardware.BootsFromNetwork(m.GetSpec().GetModel(), m.GetAssignment().GetActiveHardware().GetBootOnce())
	return n, nil
}

// closeDevices lets go of what connect has opened: the guest has it now, or it goes.
func closeDevices(networks ...hypervisor.Network) {
	for _, n := range networks {
		if n.Device != nil {
			_ = n.Device.Close()
		}
		if n.Drop != nil {
			n.Drop()
		}
	}
}
