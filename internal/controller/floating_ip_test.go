package controller

import (
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Server a has to release a floating IP that targeted machine m.
func TestPendingRelease(t *testing.T) {
	for _, tt := range []struct {
		name     string
		change   func(fixture, *catalogv1.Machine)
		released bool
	}{
		{"server has a lease", func(fixture, *catalogv1.Machine) {}, false},
		{"server has a lease, machine has left", func(_ fixture, m *catalogv1.Machine) { m.Assignment.ServerId = "b" }, false},
		{"machine stays", func(f fixture, m *catalogv1.Machine) { f.dead("a"); m.Spec.OnFailure = stay }, false},
		{"failover is only planned", func(f fixture, _ *catalogv1.Machine) { f.dead("a") }, false},
		{"volumes are not taken over", func(f fixture, m *catalogv1.Machine) {
			f.dead("a")
			m.Assignment.ServerId, m.Assignment.FormerServerId = "b", "a"
		}, false},
		{"machine has failed over", func(f fixture, m *catalogv1.Machine) { f.dead("a"); m.Assignment.ServerId = "b" }, true},
		{"server is confirmed off", func(f fixture, m *catalogv1.Machine) { f.dead("a"); m.Assignment.ServerId = "" }, true},
		{"machine is removed", func(f fixture, _ *catalogv1.Machine) { f.dead("a").Machines.Delete("m") }, true},
		{"server is removed", func(f fixture, _ *catalogv1.Machine) { f.dead("a").Servers.Delete("a") }, true},
	} {
		for _, removing := range []bool{false, true} {
			f := newFixture("a", "b")
			tt.change(f, f.machine("m", "a", run, running))
			f.FloatingIPs.Put("site", &catalogv1.FloatingIP{
				Meta: meta("site"), Removing: removing, PendingReleases: []*catalogv1.FloatingIPRelease{{ServerId: "a", MachineId: "m"}},
			})
			released := false
			for _, a := range f.plan(time.Minute) {
				if a.subject.Kind != catalog.KindFloatingIP {
					continue
				}
				if _, guarded := a.lostServers["a"]; !guarded {
					t.Errorf("%s: the action would commit after the server has returned", tt.name)
				}
				if released = true; removing != (len(a.Delete) == 1) || !removing && len(a.Put[0].(*catalogv1.FloatingIP).GetPendingReleases()) > 0 {
					t.Errorf("%s, removing = %t: action = %+v", tt.name, removing, a)
				}
			}
			if released != tt.released {
				t.Errorf("%s, removing = %t: released = %t, want %t", tt.name, removing, released, tt.released)
			}
		}
	}
}

func TestDeletedMachineLeavesItsFloatingIP(t *testing.T) {
	f := newFixture("a")
	f.machine("m", "", argonv1.DesiredState_DESIRED_STATE_REMOVED, argonv1.MachineState_MACHINE_STATE_STOPPED)
	f.FloatingIPs.Put("site", &catalogv1.FloatingIP{
		Meta: meta("site"), Spec: &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: "m"}},
	})
	deletion := f.plan(0)[0]
	if len(deletion.Delete) != 1 || len(deletion.Put) != 1 ||
		deletion.Put[0].(*catalogv1.FloatingIP).GetSpec().GetTo().GetMachineId() != "" {
		t.Errorf("action = %+v, want it to delete the machine and to unassign the floating IP", deletion)
	}
}
