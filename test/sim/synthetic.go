package sim

import (
	"fmt"
	"net/netip"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// MachinesEach and VolumesEach are the average numbers of machines and volumes per server in a
// synthetic cluster.
const (
	MachinesEach = 20
	VolumesEach  = 40
)

// ID returns the ID of the nth record of a kind: "s" for servers, "m" for machines, "v" for volumes
// and "n" for networks.
func ID(kind string, n int) string { return fmt.Sprintf("%s%025d", kind, n) }

// Servers returns the IDs of n consecutive servers, starting at from.
func Servers(from, n int) (ids []string) {
	for i := range n {
		ids = append(ids, ID("s", from+i))
	}
	return ids
}

// RackOf returns the number of servers per rack in a cluster of the given size. Each rack is a
// zone.
func RackOf(servers int) int { return max(1, min(40, servers/5)) }

// SyntheticState returns an idle cluster with the given number of servers and no pending work.
// Every machine is running, has one volume, and is in a network of networkSize machines. There are
// as many unattached volumes as attached ones. Each volume has two replicas in different racks.
func SyntheticState(servers, networkSize int) *catalog.State {
	st := catalog.NewState()
	st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{ScrubOff: true}}
	since := timestamppb.New(time.Now().Add(-time.Hour))
	meta := func(kind string, n int) *argonv1.Meta {
		return &argonv1.Meta{Id: ID(kind, n), Name: ID(kind, n), Revision: 1, Created: since}
	}
	for s := range servers {
		st.Servers.Put(ID("s", s), syntheticServer(meta("s", s), s, servers))
		st.Leases.Put(ID("s", s), &argonv1.Lease{ServerId: ID("s", s), Revision: 1})
	}
	for n := range (servers*MachinesEach + networkSize - 1) / networkSize {
		st.Networks.Put(ID("n", n), &catalogv1.Network{
			Meta: meta("n", n), Vni: uint32(n + 1),
			Spec: &argonv1.NetworkSpec{
				Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.128.0.0/9"}}},
			},
		})
	}
	for v := range servers * VolumesEach {
		st.Volumes.Put(ID("v", v), syntheticVolume(meta("v", v), v, servers))
	}
	for m := range servers * MachinesEach {
		on := ID("s", m%servers)
		st.Machines.Put(ID("m", m), &catalogv1.Machine{
			Meta: meta("m", m), Kind: record.KindVM,
			Spec: &argonv1.MachineSpec{
				Cpus: 1, MemoryBytes: 4 << 30, VolumeIds: []string{ID("v", m)},
				Networks: []*argonv1.NetworkInterface{{
					NetworkId: ID("n", m/networkSize), Mac: fmt.Sprintf("52:54:00:%02x:%02x:%02x", m>>16, m>>8&255, m&255),
					Addresses: []string{netip.AddrFrom4([4]byte{10, 128 + byte(m>>16), byte(m >> 8), byte(m)}).String()},
				}},
			},
			Run:        &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
			Assignment: &catalogv1.Assignment{ServerId: on, Epoch: 1},
			Status: &catalogv1.MachineStatus{
				State: argonv1.MachineState_MACHINE_STATE_RUNNING, ServerId: on, Epoch: 1, Starts: 1, Since: since,
			},
		})
	}
	return st
}

// syntheticServer returns the record of server s in a cluster of the given size.
func syntheticServer(meta *argonv1.Meta, s, servers int) *argonv1.Server {
	return &argonv1.Server{
		Meta: meta, Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapNetworks},
		Zone:    fmt.Sprintf("rack-%d", s/RackOf(servers)),
		Address: netip.AddrFrom4([4]byte{127, 10, byte(s >> 8), byte(s)}).String(), ApiPort: 7440, DataPort: 7441,
		PeerPort: 7442, EtcdPort: 7443,
		Capacity: &argonv1.Resources{Cpus: 64, MemoryBytes: 256 << 30, DiskBytes: 16 << 40},
	}
}

// syntheticVolume returns the record of volume number v. Volumes whose first replicas share a
// server have their second replicas spread over different servers. When that server fails, the
// rebuild therefore reads from many servers.
func syntheticVolume(meta *argonv1.Meta, v, servers int) *catalogv1.Volume {
	r := &catalogv1.Volume{
		Meta: meta, SizeBytes: 10 << 30, DesiredReplicas: 2, NextReplicaId: 3, Epoch: 1, Generation: 2, Clean: true,
	}
	for i, on := range []int{v, v + servers/2 + v/servers%max(1, servers/4)} {
		r.Replicas = append(r.Replicas, &argonv1.Replica{
			Id: uint32(i + 1), ServerId: ID("s", on%servers), State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC,
			Since: meta.GetCreated(), Incarnation: 1,
		})
	}
	if v < servers*MachinesEach {
		r.Clean = false
		r.Attachment = &argonv1.Attachment{ServerId: ID("s", v%servers), MachineId: ID("m", v), Since: meta.GetCreated()}
	}
	return r
}
