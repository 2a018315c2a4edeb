package placement

import (
	"fmt"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

const (
	mib = 1 << 20
	gib = 1 << 30
)

// fixture is the cluster state for a test. Each object's name is also its ID.
type fixture struct{ *catalog.State }

func newFixture() fixture {
	return fixture{catalog.NewState()}
}

// now returns the state with its indexes rebuilt, so that they reflect the test's changes to the
// records.
func (f fixture) now() *catalog.State { return f.Relink() }

// server adds a live server with 10 CPUs, 20 GiB of memory and 100 GiB of disk, of which 18 GiB and
// 95 GiB are allocatable.
func (f fixture) server(name, zone string) *argonv1.Server {
	s := &argonv1.Server{
		Meta: &argonv1.Meta{Id: name, Name: name}, Roles: record.AllRoles(),
		Zone:         zone,
		Capacity:     &argonv1.Resources{Cpus: 10, MemoryBytes: 20 * gib, DiskBytes: 100 * gib},
		Acceleration: argonv1.Acceleration_ACCELERATION_TCG,
	}
	f.Servers.Put(name, s)
	f.Leases.Put(name, &argonv1.Lease{ServerId: name})
	return s
}

func (f fixture) machine(name, server string, memory uint64, cpus uint32, volumes ...string) *catalogv1.Machine {
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: name, Name: name}, Assignment: &catalogv1.Assignment{ServerId: server},
		Spec: &argonv1.MachineSpec{MemoryBytes: memory, Cpus: cpus, VolumeIds: volumes}, Run: &catalogv1.MachineRun{}, Status: &catalogv1.MachineStatus{},
	}
	f.Machines.Put(name, m)
	return m
}

func (f fixture) volume(name string, size uint64, inSync ...string) *catalogv1.Volume {
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: size}
	for i, s := range inSync {
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: uint32(i + 1), ServerId: s, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC,
		})
	}
	f.Volumes.Put(name, v)
	return v
}

func TestAllocated(t *testing.T) {
	f := newFixture()
	f.server("a", "")
	f.server("b", "")
	f.machine("m1", "a", 2*gib, 3)
	f.machine("m2", "a", gib, 1).Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
	f.machine("m3", "b", gib, 1)
	f.machine("m4", "", 7*gib, 1)
	f.volume("v1", 10*gib, "a", "b")
	f.volume("v2", 5*gib, "a").Replicas[0].State = argonv1.ReplicaState_REPLICA_STATE_REMOVING
	f.Images.Put("i", &catalogv1.Image{SizeBytes: 3 * gib, Copies: []*argonv1.ImageCopy{{ServerId: "a"}}})

	got := Allocated(f.now(), "a")
	// Allocated memory includes each machine's overhead.
	memory := NeedOf(f.Machines.Get("m1")).MemoryOn(f.Servers.Get("a")) + NeedOf(f.Machines.Get("m2")).MemoryOn(f.Servers.Get("a"))
	if got.GetCpus() != 4 || got.GetMemoryBytes() != memory || memory <= 3*gib || got.GetDiskBytes() != 18*gib {
		t.Errorf("allocated on a: %v, want 4 CPUs, %d bytes, 18 GiB", got, memory)
	}
	free := Free(f.now(), "a")
	if free.GetCpus() != 36 || free.GetMemoryBytes() != 18*gib-memory || free.GetDiskBytes() != 92*gib {
		t.Errorf("free on a: %v, want 36 CPUs, 18 GiB minus allocated memory, and 92 GiB (counting used space and the incoming image)", free)
	}
	f.Servers.Get("a").Used = &argonv1.Resources{DiskBytes: 90 * gib}
	if free := Free(f.now(), "a"); free.GetDiskBytes() != 2*gib {
		t.Errorf("free disk with 90 of 100 GiB used: %d, want 2 GiB", free.GetDiskBytes())
	}
	if free := Free(f.now(), "gone"); free.GetCpus() != 0 || free.GetMemoryBytes() != 0 || free.GetDiskBytes() != 0 {
		t.Errorf("free on a server without a record: %v, want nothing", free)
	}
}

// demandOf returns the demand of a test machine.
func (f fixture) demandOf(m *catalogv1.Machine) Demand {
	held := m
	if now := f.Machines.Get(m.GetMeta().GetId()); now != nil {
		held = now
	}
	return Demand{
		Need: NeedOf(m), KVM: m.GetSpec().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM,
		Volumes: m.GetSpec().GetVolumeIds(), First: m.GetRun().GetStartOn(), At: m.GetAssignment().GetServerId(), Held: NeedOf(held),
	}
}

func TestPlace(t *testing.T) {
	tests := []struct {
		name    string
		cluster func(f fixture) *catalogv1.Machine
		want    string
		err     string
	}{
		{
			name: "least loaded",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.server("b", "")
				f.machine("m", "a", gib, 1)
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1}}
			},
			want: "b",
		},
		{
			name: "first by name when equal",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("b", "")
				f.server("a", "")
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1}}
			},
			want: "a",
		},
		{
			name: "volume locality outranks load",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.server("b", "")
				f.machine("m", "b", gib, 1)
				f.volume("v", gib, "b")
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1, VolumeIds: []string{"v"}}}
			},
			want: "b",
		},
		{
			name: "out-of-sync replica is ignored",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.server("b", "")
				f.volume("v", gib, "b").Replicas[0].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1, VolumeIds: []string{"v"}}}
			},
			want: "a",
		},
		{
			name: "most volume data",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.server("b", "")
				f.volume("v1", 2*gib, "a")
				f.volume("v2", 3*gib, "b")
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1, VolumeIds: []string{"v1", "v2"}}}
			},
			want: "b",
		},
		{
			name: "skips witnesses and servers without a lease",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "").Witness = true
				f.server("b", "")
				f.server("c", "")
				f.Leases.Delete("b")
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1}}
			},
			want: "c",
		},
		{
			name: "own allocation counts as free",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				return f.machine("m", "a", 18*gib, 40)
			},
			want: "a",
		},
		{
			name: "kvm only",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.server("b", "").Acceleration = argonv1.Acceleration_ACCELERATION_KVM
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1, Acceleration: argonv1.Acceleration_ACCELERATION_KVM}}
			},
			want: "b",
		},
		{
			name: "kvm nowhere",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1, Acceleration: argonv1.Acceleration_ACCELERATION_KVM}}
			},
			err: "no available server has KVM",
		},
		{
			name:    "nobody",
			cluster: func(fixture) *catalogv1.Machine { return &catalogv1.Machine{} },
			err:     "no server is available to run machines",
		},
		{
			name: "memory",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.server("b", "")
				f.machine("m", "a", 6*gib, 1)
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: 64 * gib, Cpus: 1}}
			},
			err: "no server has 65 GiB of memory free (64 GiB plus overhead); the most is 18 GiB on server b",
		},
		{
			name: "CPUs",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.machine("m", "a", gib, 30)
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 11}}
			},
			err: "no server has 11 CPUs free; the most is 10 on server a (CPU overcommit ratio 4)",
		},
		{
			name: "higher CPU overcommit",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.machine("m", "a", gib, 50)
				f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{CpuOvercommit: 6}}
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 11}}
			},
			err: "no server has 11 CPUs free; the most is 10 on server a (CPU overcommit ratio 6)",
		},
		{
			name: "memory overcommit",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "").Capacity.MemoryBytes = 100 * gib
				f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{MemoryOvercommitPercent: 150}}
				f.machine("other", "a", 90*gib, 1)
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: 90 * gib, Cpus: 1}}
			},
			err: "no server has 92 GiB of memory free (90 GiB plus overhead); the most is 55 GiB on server a",
		},
		{
			name: "huge pages are not overcommitted",
			cluster: func(f fixture) *catalogv1.Machine {
				s := f.server("a", "")
				s.Capacity.MemoryBytes = 100 * gib
				s.Inventory = &argonv1.HostInventory{HugePages: []*argonv1.HugePages{{PageBytes: gib, TotalBytes: 40 * gib}}}
				f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{MemoryOvercommitPercent: 150}}
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: 90 * gib, Cpus: 1}}
			},
			err: "no server has 92 GiB of memory free (90 GiB plus overhead); the most is 87 GiB on server a",
		},
		{
			name: "one machine cannot overcommit",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "").Capacity.MemoryBytes = 100 * gib
				f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{MemoryOvercommitPercent: 150}}
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: 120 * gib, Cpus: 1}}
			},
			err: "no server has 122 GiB of memory free (120 GiB plus overhead); the most is 98 GiB on server a",
		},
		{
			name: "request exceeds the current allocation",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				m := f.machine("m", "a", gib, 1)
				return &catalogv1.Machine{Meta: m.GetMeta(), Assignment: &catalogv1.Assignment{ServerId: "a"}, Spec: &argonv1.MachineSpec{MemoryBytes: 100 * gib, Cpus: 1}}
			},
			err: "no server has 102 GiB of memory free (100 GiB plus overhead); the most is 18 GiB on server a",
		},
		{
			name: "memory and CPUs free on different servers",
			cluster: func(f fixture) *catalogv1.Machine {
				f.server("a", "")
				f.server("b", "")
				f.machine("m1", "a", 17*gib, 1)
				f.machine("m2", "b", gib, 39)
				return &catalogv1.Machine{Spec: &argonv1.MachineSpec{MemoryBytes: 4 * gib, Cpus: 4}}
			},
			err: "no server has both 4.0 GiB of memory and 4 CPUs free",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture()
			m := tt.cluster(f)
			got, err := NewLedger(f.now()).Place(f.demandOf(m))
			if fmt.Sprint(err) != cmpErr(tt.err) || got != tt.want {
				t.Errorf("got %q, %v; want %q, %v", got, err, tt.want, cmpErr(tt.err))
			}
		})
	}
}

func cmpErr(s string) string {
	if s == "" {
		return "<nil>"
	}
	return s
}

func TestPlaceReplicas(t *testing.T) {
	tests := []struct {
		name    string
		cluster func(f fixture) Replicas
		want    []string
		err     string
	}{
		{
			name: "one in each zone",
			cluster: func(f fixture) Replicas {
				f.server("a", "x")
				f.server("b", "x")
				f.server("c", "y")
				return Replicas{Count: 2, NeedBytes: gib}
			},
			want: []string{"a", "c"},
		},
		{
			name: "avoids the zone of an existing replica",
			cluster: func(f fixture) Replicas {
				f.server("a", "x")
				f.server("b", "x")
				f.server("c", "y")
				return Replicas{Count: 1, NeedBytes: gib, Stay: []string{"a"}}
			},
			want: []string{"c"},
		},
		{
			name: "same zone as a last resort",
			cluster: func(f fixture) Replicas {
				f.server("a", "x")
				f.server("b", "x")
				return Replicas{Count: 2, NeedBytes: gib}
			},
			want: []string{"a", "b"},
		},
		{
			name: "zone outranks image, image outranks free space",
			cluster: func(f fixture) Replicas {
				f.server("a", "x")
				f.server("b", "x")
				f.server("c", "x")
				f.server("d", "y")
				f.Images.Put("i", &catalogv1.Image{SizeBytes: gib, Copies: []*argonv1.ImageCopy{
					{ServerId: "b", Ready: true}, {ServerId: "c", Ready: true}, {ServerId: "a"},
				}})
				return Replicas{Count: 2, NeedBytes: gib, Near: lineage.BaseServers(f.now(), &catalogv1.Volume{Base: &argonv1.Base{ImageId: "i"}})}
			},
			want: []string{"b", "d"},
		},
		{
			name: "more free space first",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "")
				f.volume("v", gib, "a")
				return Replicas{Count: 1, NeedBytes: gib}
			},
			want: []string{"b"},
		},
		{
			name: "keeps the reserve",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				return Replicas{Count: 1, NeedBytes: 95*gib + 1}
			},
			err: "no server has 95 GiB of disk free; the most is 95 GiB on server a",
		},
		{
			name: "fills up to the reserve",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				return Replicas{Count: 1, NeedBytes: 95 * gib}
			},
			want: []string{"a"},
		},
		{
			name: "degraded: too few servers",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "")
				f.server("w", "").Witness = true
				f.server("z", "")
				f.Leases.Delete("z")
				return Replicas{Count: 3, NeedBytes: gib}
			},
			want: []string{"a", "b"},
			err:  "3 replicas would need 3 servers that are alive; there are 2",
		},
		{
			name: "degraded: no server for a second replica",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				return Replicas{Count: 1, NeedBytes: gib, Stay: []string{"a"}}
			},
			err: "2 replicas would need 2 servers that are alive; there is 1",
		},
		{
			name: "degraded: too full",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "")
				f.Servers.Get("b").Used = &argonv1.Resources{DiskBytes: 94 * gib}
				return Replicas{Count: 2, NeedBytes: 2 * gib}
			},
			want: []string{"a"},
			err:  "only 1 server of the 2 needed has 2.0 GiB of disk free",
		},
		{
			name: "servers that have or are fetching the image",
			cluster: func(f fixture) Replicas {
				for _, name := range []string{"a", "b", "c", "d"} {
					f.server(name, "")
				}
				f.volume("v", 5*gib, "c", "d")
				return Replicas{Count: 3, NeedBytes: gib, Near: []string{"d"}, Coming: []string{"c"}}
			},
			want: []string{"d", "c", "a"},
		},
		{
			name: "separate zone outranks the image",
			cluster: func(f fixture) Replicas {
				f.server("a", "x")
				f.server("b", "x")
				f.server("c", "y")
				return Replicas{Count: 2, NeedBytes: gib, Near: []string{"a", "b"}}
			},
			want: []string{"a", "c"},
		},
		{
			name: "skips an overloaded server that has the image",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "")
				f.volume("v", 11*gib, "a")
				return Replicas{Count: 1, NeedBytes: gib, Near: []string{"a"}}
			},
			want: []string{"b"},
		},
		{
			name: "never on an excluded server",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "")
				return Replicas{Count: 1, NeedBytes: gib, Never: []string{"a"}}
			},
			want: []string{"b"},
		},
		{
			name: "overcommitted but with free space",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.volume("v", 900*gib, "a")
				return Replicas{Count: 1}
			},
			want: []string{"a"},
		},
		{
			name: "reserve is not used even for a small volume",
			cluster: func(f fixture) Replicas {
				f.server("a", "").Used = &argonv1.Resources{DiskBytes: 95 * gib}
				return Replicas{Count: 1}
			},
			err: "no server has 16 MiB of disk free; the most is 0 B on server a",
		},
		{
			name: "too large for every file system",
			cluster: func(f fixture) Replicas {
				f.server("a", "").Capacity.LargestFileBytes = 16 << 40
				f.server("b", "").Capacity.LargestFileBytes = 15 << 40
				return Replicas{Count: 2, SizeBytes: 60 << 40}
			},
			err: "no server's file system can hold a volume of 60 TiB; the most is 16 TiB on server a",
		},
		{
			name: "too large for one file system",
			cluster: func(f fixture) Replicas {
				f.server("a", "").Capacity.LargestFileBytes = 16 << 40
				f.server("b", "")
				return Replicas{Count: 2, SizeBytes: 60 << 40}
			},
			want: []string{"b"},
			err:  "only 1 server of the 2 needed has a file system that can hold a volume of 60 TiB",
		},
		{
			name: "incoming data counts, including snapshots",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "").Used = &argonv1.Resources{DiskBytes: 80 * gib}
				v := f.volume("v", 60*gib, "b", "a")
				v.Epoch, v.Replicas[1].State = 3, argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
				v.Snapshots = []*argonv1.Snapshot{{Id: 1, SizeBytes: 60 * gib}}
				f.Usage.Put("b", &argonv1.Usage{Replicas: []*argonv1.ReplicaUsage{{VolumeId: "v", ReplicaId: 1, UsedBytes: 50 * gib, SnapshotBytes: 10 * gib}}})
				f.Usage.Put("a", &argonv1.Usage{Replicas: []*argonv1.ReplicaUsage{{VolumeId: "v", ReplicaId: 2, UsedBytes: 10 * gib}}})
				return Replicas{Count: 1, NeedBytes: 56 * gib}
			},
			err: "no server has 56 GiB of disk free; the most is 55 GiB on server a",
		},
		{
			name: "a report counts for no more than the sizes of the volume and its snapshots",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "").Used = &argonv1.Resources{DiskBytes: 80 * gib}
				v := f.volume("v", 10*gib, "b", "a")
				v.Epoch, v.Replicas[1].State = 3, argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
				v.Snapshots = []*argonv1.Snapshot{{Id: 1, SizeBytes: 5 * gib}}
				lie := &argonv1.ReplicaUsage{VolumeId: "v", ReplicaId: 1, UsedBytes: 1 << 56, SnapshotBytes: 1 << 55}
				f.Usage.Put("b", &argonv1.Usage{Replicas: []*argonv1.ReplicaUsage{lie}})
				return Replicas{Count: 1, NeedBytes: 81 * gib}
			},
			err: "no server has 81 GiB of disk free; the most is 80 GiB on server a",
		},
		{
			name: "a clone only where its parent has the snapshot",
			cluster: func(f fixture) Replicas {
				f.server("a", "")
				f.server("b", "")
				f.server("c", "")
				v := f.volume("v", gib, "a", "c")
				v.Snapshots = []*argonv1.Snapshot{{Id: 1, ReplicaIds: []uint32{2, 7}}}
				return Replicas{Count: 2, OnlyNear: true, Near: record.SnapshotServers(v, v.Snapshots[0])}
			},
			want: []string{"c"},
			err:  "2 replicas would need 2 servers that are alive and have the volume's base; there is 1",
		},
		{
			name: "skips a failed disk",
			cluster: func(f fixture) Replicas {
				f.server("a", "").Disks = []*argonv1.Disk{{Path: "/volumes", Problem: "I/O error"}}
				f.server("b", "")
				return Replicas{Count: 2, NeedBytes: gib}
			},
			want: []string{"b"},
			err:  "2 replicas would need 2 servers that are alive; there is 1; the disk of a failed",
		},
		{
			name:    "nobody",
			cluster: func(fixture) Replicas { return Replicas{Count: 2, NeedBytes: gib} },
			err:     "no live server can store volumes",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture()
			want := tt.cluster(f)
			got, err := PlaceReplicas(f.now(), want)
			if fmt.Sprint(err) != cmpErr(tt.err) || fmt.Sprint(got) != fmt.Sprint(tt.want) {
				t.Errorf("got %v, %v; want %v, %v", got, err, tt.want, cmpErr(tt.err))
			}
		})
	}
}

// TestSuitableServers covers the constraints other than capacity.
func TestSuitableServers(t *testing.T) {
	f := newFixture()
	for name, zone := range map[string]string{"a": "x", "b": "x", "c": "y", "d": ""} {
		f.server(name, zone)
	}
	f.Servers.Get("b").Meta.Labels = map[string]string{"gpu": "", "rack": "7"}
	f.Servers.Get("d").Meta.Labels = map[string]string{"rack": "7"}
	f.Servers.Get("c").Bridges, f.Servers.Get("d").Bridges = []string{"br0"}, []string{"br1", "br0"}
	for _, tt := range []struct {
		name   string
		demand Demand
		want   string
		err    string
	}{
		{"anything", Demand{}, "a", ""},
		{"a zone", Demand{Zone: "y"}, "c", ""},
		{"a zone without servers", Demand{Zone: "z"}, "", "no available server in zone z"},
		{"a label", Demand{Labels: map[string]string{"rack": "7"}}, "b", ""},
		{"label with an empty value", Demand{Labels: map[string]string{"gpu": ""}}, "b", ""},
		{"all of the labels", Demand{Labels: map[string]string{"rack": "7", "gpu": "2"}}, "", "no available server has the label gpu=2"},
		{"excluded servers", Demand{Not: []string{"a", "b"}}, "c", ""},
		{"one server", Demand{On: "d"}, "d", ""},
		{"required server is excluded", Demand{On: "d", Not: []string{"d"}}, "", "no server is available to run machines"},
		{"external bridge", Demand{ExternalBridges: []string{"br0"}}, "c", ""},
		{"most external bridges", Demand{ExternalBridges: []string{"br0", "br1"}}, "d", ""},
		{"bridge that no server has", Demand{ExternalBridges: []string{"br7"}}, "a", ""},
		{"preferred server", Demand{First: "c"}, "c", ""},
		{"ineligible preferred server", Demand{First: "c", Zone: "x"}, "a", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got, err := NewLedger(f.now()).Place(tt.demand); got != tt.want || fmt.Sprint(err) != cmpErr(tt.err) {
				t.Errorf("got %q, %v; want %q, %v", got, err, tt.want, cmpErr(tt.err))
			}
		})
	}
}

func TestCephMemoryIsAllocated(t *testing.T) {
	f, want := newFixture(), map[string]uint64{"none": 0, "monitor": 2 * gib, "both": 6 * gib, "many": 10 * gib}
	for name := range want {
		f.server(name, "")
	}
	before := f.now().Clone()
	f.Stores.Put("big", &catalogv1.Store{Meta: &argonv1.Meta{Id: "big", Name: "big"}, Deployment: &argonv1.CephDeployment{
		Monitors: []*argonv1.CephMonitor{{ServerId: "monitor"}, {ServerId: "both"}},
		Disks:    []*argonv1.CephDisk{{ServerId: "both"}, {ServerId: "many"}, {ServerId: "many"}, {ServerId: "many"}},
	}})
	changed := Touched(before, f.now(), catalog.Changes{Refs: map[catalog.Ref]struct{}{{Kind: catalog.KindStore, ID: "big"}: {}}})
	for name, memory := range want {
		_, recomputed := changed[name]
		if got := Allocated(f.now(), name).GetMemoryBytes(); got != memory || recomputed != (memory > 0) {
			t.Errorf("server %s: allocated %d bytes, want %d; recomputed: %t", name, got, memory, recomputed)
		}
	}
}

func TestMissingShareSoftware(t *testing.T) {
	for want, tt := range map[string]struct {
		demand Demand
		needs  argonv1.Capability
	}{
		"nfs-ganesha-vfs":  {Demand{NFSServer: true}, record.CapNFSServer},
		"nfs-ganesha-ceph": {Demand{CephFSGateway: true}, record.CapCephFSGateway},
		"ceph-fuse":        {Demand{CephFSClient: true}, record.CapCephFSClient},
		"module nfsv4":     {Demand{NFSClient: true}, record.CapNFSClient},
	} {
		f := newFixture()
		f.server("a", "")
		if _, err := NewLedger(f.now()).Place(tt.demand); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error that names %s", err, want)
		}
		record.SetCapability(f.server("b", ""), tt.needs, true)
		if got, err := NewLedger(f.now()).Place(tt.demand); got != "b" {
			t.Errorf("with %s on server b: got %q, %v", want, got, err)
		}
	}
}
