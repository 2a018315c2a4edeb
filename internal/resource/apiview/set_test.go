package apiview

import (
	"slices"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func onePort(cluster, guest uint32) []*argonv1.PublishedPort {
	return []*argonv1.PublishedPort{{ClusterPort: cluster, GuestPort: guest}}
}

// TestMachineViewProblems checks that the API reports two problems of a machine: published ports
// that a server cannot open, and changes that need a restart.
func TestMachineViewProblems(t *testing.T) {
	st := resourcetest.NewState("a", "b", "c")
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "web"}, Spec: &argonv1.MachineSpec{Cpus: 4, MemoryBytes: 512 * resource.MiB, Ports: onePort(8080, 80)}, Assignment: &catalogv1.Assignment{
			ServerId:       "a",
			ActiveHardware: &argonv1.Hardware{Cpus: 1, MemoryBytes: 512 * resource.MiB},
		},
		Run: &catalogv1.MachineRun{},
	}
	st.Machines.Put("M", m)
	st.Servers.Get("b").ClosedPorts = []*argonv1.ClosedPort{{Port: 8080, MachineId: "M", Reason: "address already in use"}, {Port: 99, MachineId: "M", Reason: "old"}}
	v := Machine(st, m)
	want := "port 8080 on server b: address already in use"
	if !slices.Equal(v.GetStatus().GetClosedPorts(), []string{want}) || !slices.Equal(v.GetStatus().GetPendingRestart(), []string{"4 CPUs instead of 1"}) {
		t.Errorf("closed ports = %q, pending restart = %q", v.GetStatus().GetClosedPorts(), v.GetStatus().GetPendingRestart())
	}
	if !slices.Contains(resourcetest.DescribeHints(Hints(Warnings(st))), "machine web is unreachable at "+want) {
		t.Errorf("warnings = %q", resourcetest.DescribeHints(Hints(Warnings(st))))
	}
	m.Status = &catalogv1.MachineStatus{MachineType: "pc-q35-7.2"} // The record has no version, as after an upgrade.
	if next := Machine(st, m).GetStatus().GetPendingRestart(); !slices.Contains(next, "the newest machine type") {
		t.Errorf("pending restart = %q, want the upgrade of the machine type", next)
	}
	m.MachineVersion = "9.2"
	if next := Machine(st, m).GetStatus().GetPendingRestart(); !slices.Contains(next, "machine version 9.2 instead of 7.2") {
		t.Errorf("pending restart = %q, want the change of the machine version", next)
	}
	m.Assignment.ServerId = ""
	if next := Machine(st, m).GetStatus().GetPendingRestart(); len(next) > 0 {
		t.Errorf("stopped machine has changes pending a restart: %q", next)
	}
}

func TestOwnDiskIgnoresOrder(t *testing.T) {
	st := resourcetest.NewState("a")
	for _, name := range []string{"web", "web-1"} {
		st.Volumes.Put(name, &catalogv1.Volume{Meta: &argonv1.Meta{Id: name, Name: name}, OwnerMachineId: "M"})
	}
	for _, disks := range [][]string{{"web", "web-1"}, {"web-1", "web"}} {
		m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web"}, Spec: &argonv1.MachineSpec{VolumeIds: disks}}
		if got := OwnDisk(st, m).GetMeta().GetName(); got != "web" {
			t.Errorf("own disk among %v = %q, want web", disks, got)
		}
	}
}
