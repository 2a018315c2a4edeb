package sim

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/replica"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file has stubs for the parts of a host that other servers cannot observe.

// replicas implements replica.Storage. The replicas hold no data, and their disk never fails.
type replicas struct {
	mu sync.Mutex
	of map[string][]uint32 // of is keyed by volume ID.
}

func (r *replicas) List() map[string][]uint32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := map[string][]uint32{}
	for id, some := range r.of {
		list[id] = slices.Clone(some)
	}
	return list
}

func (r *replicas) Create(spec volume.ReplicaSpec) (volume.CreateResult, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.of[spec.VolumeID] = append(r.of[spec.VolumeID], spec.ReplicaID)
	return volume.CreateResult{Incarnation: 1}, nil
}

func (r *replicas) Remove(volumeID string, replicaID uint32) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.of[volumeID] = slices.DeleteFunc(r.of[volumeID], func(id uint32) bool { return id == replicaID })
	return nil
}

func (*replicas) Disk(string, uint32) string             { return record.MainDisk }
func (*replicas) MarkLeftover(replica.Leftover) error    { return errors.ErrUnsupported }
func (*replicas) Leftovers() ([]replica.Leftover, error) { return nil, nil }
func (*replicas) RemoveLeftover(replica.Leftover) error  { return nil }
func (*replicas) Inspect(string, uint32) (volume.ReplicaInfo, error) {
	return volume.ReplicaInfo{}, nil
}
func (*replicas) DeleteSnapshot(string, uint32, uint32) error           { return nil }
func (*replicas) Recompute(string, uint32) (bool, error)                { return false, nil }
func (*replicas) Compact(context.Context, string, uint32) (bool, error) { return false, nil }
func (*replicas) Flatten(context.Context, string, uint32) (bool, error) { return false, nil }

// nopResources is a no-op implementation of the resources that the agent manages for guests: disk
// space, ports, networks, directories and cloud-init seeds. Simulated guests need none of them.
type nopResources struct{}

func (nopResources) Measure() (*argonv1.Usage, error) { return &argonv1.Usage{}, nil }
func (nopResources) Disks() []*argonv1.Disk           { return []*argonv1.Disk{{}} }
func (nopResources) Retire(string, bool) error        { return nil }
func (nopResources) Close(string)                     {}
func (nopResources) Release(*catalogv1.Machine) error { return nil }
func (nopResources) Make(string) (string, error)      { return "", nil }
func (nopResources) Remove(string, string)            {}
func (nopResources) Scan([]string) []string           { return nil }
func (nopResources) Forget(string)                    {}

func (nopResources) Write(context.Context, string, *catalogv1.Machine) (string, error) {
	return "", nil
}

func (nopResources) Open(context.Context, *catalogv1.Machine, string) ([]hypervisor.Port, error) {
	return nil, nil
}

func (nopResources) Plug(_ *catalogv1.Machine, i *argonv1.NetworkInterface, _ hypervisor.NetworkKind) (hypervisor.Network, error) {
	return hypervisor.Network{MAC: i.GetMac()}, nil
}

// noImages implements agent/image.Storage.
type noImages struct{}

func (noImages) List(context.Context) ([]string, error)    { return nil, nil }
func (noImages) Has(context.Context, string) (bool, error) { return false, nil }
func (noImages) Remove(context.Context, string) error      { return nil }

func (noImages) Suspect(string) bool { return false }

func (noImages) Repair(context.Context, *catalogv1.Image, []*argonv1.Server) error { return nil }

func (noImages) Unpack(context.Context, string, func(int64)) error { return nil }

func (noImages) RemoveTree(context.Context, string) error { return nil }

func (noImages) Fetch(context.Context, *catalogv1.Image, []*argonv1.Server, func(int64, int64)) error {
	return errors.ErrUnsupported
}

// noTransport implements agent/machine.Transport. Simulated machines do not migrate.
type noTransport struct{}

func (noTransport) Open(context.Context, string, string) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}
