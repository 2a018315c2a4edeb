package machine

import (
	"context"
	"errors"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/hostdev"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// Devices hands host devices over to guests. It is implemented by hostdev.Manager.
type Devices interface {
	Claim(ctx context.Context, guestID string, devices []*argonv1.HostDevice) ([]hostdev.Claim, error)
	Release(guestID string) error
	Guests() []string
}

// dedicate adds a machine's pinned CPUs, huge pages and host devices to its guest's spec, and takes
// the devices from the host.
func (l *launcher) dedicate(ctx context.Context, spec *hypervisor.Spec, m *catalogv1.Machine) error {
	if !hardware.HasDedicated(m.GetSpec()) {
		return nil
	}
	cpus, err := hardware.ParseCPUSet(m.GetSpec().GetCpuset())
	if err != nil {
		return err
	}
	spec.CPUSet, spec.HugePageBytes = cpus.List(), int64(m.GetSpec().GetHugePageBytes())
	allocated := m.GetAssignment().GetDevices()
	switch wanted := len(m.GetSpec().GetDevicePools()); {
	case wanted == 0:
		return nil
	case l.devices == nil || len(allocated) != wanted:
		return errors.New("the machine's host devices are not allocated on this server")
	}
	claims, err := l.devices.Claim(ctx, spec.ID, allocated)
	for _, c := range claims {
		d := hypervisor.HostDevice{PCIFunctions: c.Functions}
		if len(c.Functions) == 0 {
			d.USBNode = c.Node
		}
		spec.HostDevices = append(spec.HostDevices, d)
	}
	return err
}

// releaseDevices returns the devices of a guest that has exited to the host.
func (l *launcher) releaseDevices(guestID string) {
	if l.devices == nil {
		return
	}
	if err := l.devices.Release(guestID); err != nil {
		l.Log.Warn("failed to return devices to the host", "guest", guestID, "err", err)
	}
}

// releaseOrphanedDevices releases the devices of guests that exited while no daemon was running.
func (l *launcher) releaseOrphanedDevices(running map[string]hypervisor.Hypervisor) {
	if l.devices == nil {
		return
	}
	for _, id := range l.devices.Guests() {
		if running[id] == nil {
			l.releaseDevices(id)
		}
	}
}
