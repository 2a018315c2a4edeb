package workload

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

const gib = 1 << 30

// fixture is the cluster state for a test. Each object's name is also its ID.
type fixture struct{ *catalog.State }

// newFixture returns a cluster with the given live servers.
func newFixture(servers ...string) fixture {
	f := fixture{catalog.NewState()}
	for _, name := range servers {
		f.Servers.Put(name, &argonv1.Server{
			Meta: &argonv1.Meta{Id: name, Name: name}, Roles: record.AllRoles(), Acceleration: argonv1.Acceleration_ACCELERATION_TCG,
			Capacity: &argonv1.Resources{Cpus: 10, MemoryBytes: 20 * gib, DiskBytes: 100 * gib},
		})
		f.Leases.Put(name, &argonv1.Lease{ServerId: name})
	}
	return f
}

func (f fixture) local(name, server string) {
	f.Volumes.Put(name, &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: gib, Store: argonv1.VolumeStore_VOLUME_STORE_LOCAL,
		Replicas: []*argonv1.Replica{{Id: 1, ServerId: server, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC}},
	})
}

func (f fixture) machine(name, server string, volumes ...string) *catalogv1.Machine {
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: name, Name: name}, Assignment: &catalogv1.Assignment{ServerId: server},
		Spec: &argonv1.MachineSpec{MemoryBytes: gib, Cpus: 1, VolumeIds: volumes}, Run: &catalogv1.MachineRun{}, Status: &catalogv1.MachineStatus{},
	}
	f.Machines.Put(name, m)
	return m
}

func (f fixture) ledger() *placement.Ledger { return placement.NewLedger(f.Relink()) }

func refused(t *testing.T, err error, why string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), why) {
		t.Errorf("got %v, want an error containing %q", err, why)
	}
}

// A machine with local volumes can run only on their server.
func TestLocalVolumesPinMachine(t *testing.T) {
	f := newFixture("a", "b", "c")
	f.local("scratch", "b")
	f.local("other", "c")
	m := f.machine("m", "", "scratch")
	if on, err := Place(f.ledger(), m); on != "b" || err != nil {
		t.Errorf("Place = %q, %v", on, err)
	}
	m.Assignment.ServerId = "b"
	refused(t, CanReceive(f.Relink(), m, "a"), "scratch is local to server b")
	_, err := PlaceElsewhere(f.ledger(), m)
	refused(t, err, "scratch is local to server b")
	if strings.Contains(err.Error(), "not accepting machines") {
		t.Errorf("error wrongly reports server b as unavailable: %v", err)
	}
	f.Leases.Delete("b")
	_, err = Place(f.ledger(), m)
	refused(t, err, "scratch is local to server b, which is not accepting machines")
	_, err = Place(f.ledger(), f.machine("torn", "", "other", "scratch"))
	refused(t, err, "different servers")
}

// A machine that is attached to a network runs only on servers that support it.
func TestPlaceRequiresNetworkSupport(t *testing.T) {
	f := newFixture("a", "b")
	m := f.machine("m", "", "")
	m.Spec.VolumeIds, m.Spec.Networks = nil, []*argonv1.NetworkInterface{{NetworkId: "shop"}}
	_, err := Place(f.ledger(), m)
	refused(t, err, "supports networks")
	record.SetCapability(f.Servers.Get("b"), record.CapNetworks, true)
	if on, err := Place(f.ledger(), m); on != "b" || err != nil {
		t.Errorf("Place = %q, %v", on, err)
	}
	m.Assignment.ServerId = "b"
	refused(t, CanReceive(f.Relink(), m, "a"), "in a network")

	record.SetCapability(f.Servers.Get("a"), record.CapNetworks, true)
	f.Networks.Put("shop", &catalogv1.Network{Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}}})
	_, err = Place(f.ledger(), m)
	refused(t, err, "bridge br0")
	f.Servers.Get("a").Bridges = []string{"br0"}
	if on, err := Place(f.ledger(), m); on != "a" || err != nil {
		t.Errorf("Place with a bridged network = %q, %v", on, err)
	}
	m.Assignment.ServerId = "a"
	refused(t, CanReceive(f.Relink(), m, "b"), "no bridge br0")
}

// A volume that is about to be hot-plugged already constrains the machine's placement. A volume
// that was attached only during the machine's previous run does not.
func TestOnlyDesiredVolumesPinMachine(t *testing.T) {
	f := newFixture("a", "b")
	f.local("scratch", "b")
	before := f.machine("before", "b", "scratch")
	before.Assignment.ActiveHardware = &argonv1.Hardware{Disks: []*argonv1.Device{{Id: "disk"}}}
	refused(t, CanReceive(f.Relink(), before, "a"), "scratch is local to server b")
	after := f.machine("after", "", "disk")
	after.Assignment.ActiveHardware = record.HardwareOf(before)
	if on, err := Place(f.ledger(), after); on != "a" || err != nil {
		t.Errorf("Place without the local volume = %q, %v", on, err)
	}
}

// A machine that resumes from a checkpoint is placed on a server that can load its saved memory. If
// a server was requested and is alive, the machine is placed there.
func TestPlaceToResume(t *testing.T) {
	f := newFixture("a", "b", "c")
	for _, name := range []string{"b", "c"} {
		f.Servers.Get(name).Acceleration = argonv1.Acceleration_ACCELERATION_KVM
	}
	f.Checkpoints.Put("k", &catalogv1.Checkpoint{Platform: &argonv1.Platform{Acceleration: argonv1.Acceleration_ACCELERATION_KVM}})
	m := f.machine("m", "")
	m.Run.StartOn = "a"
	place := func(want string) {
		t.Helper()
		if on, err := Place(f.ledger(), m); on != want || err != nil {
			t.Errorf("Place = %q, %v; want %s", on, err, want)
		}
	}
	place("a")
	m.Run.Resume = &argonv1.Resume{CheckpointId: "k"}
	place("b")
	m.Run.Resume.ServerId = "c"
	place("c")
	f.Leases.Delete("c")
	place("b")
	f.Leases.Delete("b")
	_, err := Place(f.ledger(), m)
	refused(t, err, "no available server has KVM; create the machine with acceleration auto or tcg")
}

// Three servers each offer 18 GiB and have 6 GiB in use. Once another machine is added, the cluster
// tolerates the loss of any one server, but not of two.
func TestReserve(t *testing.T) {
	f := newFixture("a", "b", "c")
	for _, s := range []string{"a", "b", "c"} {
		f.Servers.Get(s).Zone = map[string]string{"a": "x", "b": "y/1", "c": "y/2"}[s]
		f.machine("m"+s, s).Spec.MemoryBytes = 5 * gib
	}
	for _, m := range []string{"ma", "mb", "mc"} {
		f.Machines.Get(m).Run.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
	}
	if r := Reserve(f.ledger()); r.GetServers() != 2 || len(r.GetCriticalZones()) > 0 {
		t.Errorf("everything fits on one server, but got %v", r)
	}
	f.machine("more", "a").Spec.MemoryBytes = 5 * gib
	f.Machines.Get("more").Run.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
	if r := Reserve(f.ledger()); r.GetServers() != 1 || len(r.GetCriticalZones()) != 1 || r.GetCriticalZones()[0] != "y" {
		t.Errorf("want capacity for the loss of one server but not of zone y, got %v", r)
	}
}

// A machine with a TPM is never placed on a server that could not start it.
func TestPlaceRequiresTPM(t *testing.T) {
	f := newFixture("a", "b")
	m := f.machine("m", "")
	m.Spec.Model = &argonv1.Model{Profile: "windows-11"}
	_, err := Place(f.ledger(), m)
	refused(t, err, "install swtpm")
	record.SetCapability(f.Servers.Get("b"), record.CapTPM, true)
	if on, err := Place(f.ledger(), m); on != "b" || err != nil {
		t.Errorf("Place = %q, %v", on, err)
	}
	refused(t, CanReceive(f.Relink(), m, "a"), "install swtpm")
}

func TestMigrationRequiresHardwareRevision(t *testing.T) {
	f := newFixture("a", "b")
	m := f.machine("m", "b")
	m.Assignment.ActiveHardware = record.HardwareOf(m)
	m.Assignment.ActiveHardware.Revision = record.RevisionMultiqueue
	f.Servers.Get("a").Qemu = &argonv1.QemuSupport{HardwareRevision: record.RevisionWatchdog}
	refused(t, CanReceive(f.Relink(), m, "a"), "update the target server")
	f.Servers.Get("a").Qemu.HardwareRevision = record.RevisionMultiqueue
	if err := CanReceive(f.Relink(), m, "a"); err != nil {
		t.Error(err)
	}
}

// A machine boots only on servers that have the CPU level guaranteed by the cluster's settings. It
// migrates only to servers that support the CPU level with which it booted.
func TestPlaceRequiresCPULevel(t *testing.T) {
	const kvm, v2, v3 = argonv1.Acceleration_ACCELERATION_KVM, argonv1.CpuLevel_CPU_LEVEL_V2, argonv1.CpuLevel_CPU_LEVEL_V3
	for name, set := range map[string]*argonv1.Settings{"level": {CpuLevel: v3}, "model": {CpuModel: "EPYC-Rome"}} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("old", "new")
			f.Cluster = &argonv1.Cluster{Settings: set}
			for server, has := range map[string]argonv1.CpuLevel{"old": v2, "new": v3} {
				f.Servers.Get(server).Acceleration, f.Servers.Get(server).CpuLevel = kvm, has
			}
			runs := f.machine("runs", "new") // Leave the old server with more free capacity.
			m := f.machine("m", "")
			if on, err := Place(f.ledger(), m); on != "new" || err != nil {
				t.Errorf("Place = %q, %v", on, err)
			}

			runs.Status.Acceleration, runs.Assignment.ActiveHardware = kvm, &argonv1.Hardware{CpuLevel: v3}
			refused(t, CanReceive(f.Relink(), runs, "old"), "level v3")
			_, err := PlaceElsewhere(f.ledger(), runs)
			refused(t, err, "CPU compatible with the one the machine was started on")
			runs.Assignment.ActiveHardware.CpuLevel = v2
			if on, err := PlaceElsewhere(f.ledger(), runs); on != "old" || err != nil {
				t.Errorf("PlaceElsewhere for a machine booted before the setting = %q, %v", on, err)
			}

			f.Leases.Delete("new")
			_, err = Place(f.ledger(), m)
			refused(t, err, "level v3")
			m.Spec.Acceleration = argonv1.Acceleration_ACCELERATION_TCG
			if on, err := Place(f.ledger(), m); on != "old" || err != nil {
				t.Errorf("Place for an emulated machine = %q, %v", on, err)
			}
		})
	}
}

// A bus instance can read every NATS account, so it never runs on a confined server (one without
// the vote role).
func TestBusAvoidsConfinedServers(t *testing.T) {
	for _, tt := range []struct {
		name       string
		bus        bool
		neverVotes bool
		wantPlaced bool
	}{
		{"app on a confined server", false, true, true},
		{"bus on a server that may vote", true, false, true},
		{"bus on a confined server", true, true, false},
	} {
		f := newFixture("a")
		record.SetRole(f.Servers.Get("a"), record.RoleVote, !tt.neverVotes)
		m := f.machine("m", "")
		m.Spec.Container = &argonv1.Container{Bus: tt.bus}
		if _, err := Place(placement.NewLedger(f.State), m); (err == nil) != tt.wantPlaced {
			t.Errorf("%s: got error %v, want placed = %v", tt.name, err, tt.wantPlaced)
		}
	}
}
