package machine

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

type fakeNetworks func(networkID string) (*os.File, error)

func (f fakeNetworks) Plug(_ *catalogv1.Machine, i *argonv1.NetworkInterface, _ hypervisor.NetworkKind) (hypervisor.Network, error) {
	device, err := f(i.GetNetworkId())
	return hypervisor.Network{Kind: hypervisor.Tap, MAC: i.GetMac(), Queues: []*os.File{device}}, err
}

func (f fakeNetworks) Release(*catalogv1.Machine) error { return nil }

// A NIC in a network gets a host device and keeps its slot on the guest's bus. If a NIC cannot be
// connected, the devices opened before it are released.
func TestPlug(t *testing.T) {
	var opened []*os.File
	a := newReconciler(reconcile.Env{Log: agenttest.Logger()}, Options{Networks: fakeNetworks(func(id string) (*os.File, error) {
		if id == "none" {
			return nil, errors.New("network not found")
		}
		f, err := os.Create(filepath.Join(t.TempDir(), "tap"))
		opened = append(opened, f)
		return f, err
	})})
	m := &catalogv1.Machine{Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{Mac: "a"}, {Mac: "b", NetworkId: "shop"}, {Mac: "c", NetworkId: "none"}}}}
	h := &argonv1.Hardware{Networks: []*argonv1.Device{{Id: "a"}, {Id: "b", Slot: 4}}}
	var spec hypervisor.Spec
	err := a.launcher.plug(&spec, m, h, hypervisor.Tap)
	if err != nil || len(spec.Networks) != 2 || spec.Networks[0].Kind != hypervisor.UserMode || spec.Networks[1].Kind != hypervisor.Tap || spec.Networks[1].Slot != 4 {
		t.Fatalf("plug() = %+v, %v", spec.Networks, err)
	}
	closeDevices(spec.Networks...)
	h.Networks = append(h.Networks, &argonv1.Device{Id: "c", Slot: 5})
	spec = hypervisor.Spec{}
	if err := a.launcher.plug(&spec, m, h, hypervisor.Tap); err == nil {
		t.Error("plug succeeded although a NIC could not be connected")
	}
	closeDevices(spec.Networks...)
	for _, f := range opened {
		if err := f.Close(); !errors.Is(err, os.ErrClosed) {
			t.Errorf("device was not closed: %v", err)
		}
	}
}

// The successor of a guest that has ejected its only NIC must not get user-mode networking instead.
func TestPlugAfterEjection(t *testing.T) {
	m := record.AsStarted(&catalogv1.Machine{
		Spec:       &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{Mac: "a", NetworkId: "shop"}}},
		Run:        &catalogv1.MachineRun{},
		Assignment: &catalogv1.Assignment{ActiveHardware: &argonv1.Hardware{Disks: []*argonv1.Device{{Id: "v"}}}},
	})
	var spec hypervisor.Spec
	err := new(launcher).plug(&spec, m, record.EffectiveHardware(m), hypervisor.Tap)
	if err != nil || len(spec.Networks) != 0 || !spec.NoDefaultNetwork {
		t.Errorf("got the networks %v, NoDefaultNetwork %v and error %v", spec.Networks, spec.NoDefaultNetwork, err)
	}
}

func TestPlugDisconnectedNIC(t *testing.T) {
	l := &launcher{networks: fakeNetworks(func(string) (*os.File, error) { return nil, nil })}
	h := &argonv1.Hardware{
		Disks: []*argonv1.Device{{Id: "v"}}, Networks: []*argonv1.Device{{Id: "a"}, {Id: "b", Mtu: 1400}},
	}
	m := record.AsStarted(&catalogv1.Machine{
		Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{Mac: "a", NetworkId: "shop"}}},
		Run:  &catalogv1.MachineRun{}, Assignment: &catalogv1.Assignment{ActiveHardware: h},
	})
	if nics := m.GetSpec().GetNetworks(); len(nics) != 1 {
		t.Errorf("a clone would get the NICs %v", nics)
	}
	if n, err := l.connect(m, h.GetNetworks()[1], hypervisor.Tap); err != nil || n.Kind != hypervisor.Tap || n.MTU != 1400 {
		t.Errorf("connect() = %+v, %v", n, err)
	}
}
