package whatif_test

import (
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/test/sim"
)

// After a rack is lost, its machines restart elsewhere and its replicas are rebuilt. With too
// little memory left, some machines stay pending with a reason.
func TestSimulation(t *testing.T) {
	const servers = 20 // in five racks
	st := sim.SyntheticState(servers, sim.MachinesEach)
	whole, all := servers*sim.VolumesEach, servers*sim.MachinesEach
	rack := []string{sim.ID("s", 0), sim.ID("s", 1), sim.ID("s", 2), sim.ID("s", 3)}
	p := whatif.NewSimulation(st, time.Now())
	p.Settle(time.Minute, time.Hour)
	if p.Writes != 0 {
		t.Errorf("%d changes in an idle cluster", p.Writes)
	}
	if o := p.Outcome(); o.Servers != servers || o.Running != all || o.Healthy != whole {
		t.Errorf("before: %+v", o)
	}
	p.Lose(rack...)
	if o := p.Outcome(); o.Servers != servers-len(rack) || len(o.Waiting) != len(rack)*sim.MachinesEach || len(o.Degraded) == 0 {
		t.Errorf("after the loss: %d servers, %d pending machines, %d degraded volumes", o.Servers, len(o.Waiting), len(o.Degraded))
	}
	p.Settle(15*time.Minute, time.Hour)
	o := p.Outcome()
	if o.Running != all || o.Healthy != whole || len(o.Waiting)+len(o.Degraded)+len(o.Unavailable) != 0 || p.Copied == 0 {
		t.Errorf("after recovery: %d of %d machines running, %d of %d volumes healthy, %d bytes copied", o.Running, all, o.Healthy, whole, p.Copied)
	}

	few := sim.SyntheticState(servers, sim.MachinesEach)
	for id, s := range few.Servers.All() {
		s.Capacity = &argonv1.Resources{Cpus: 64, MemoryBytes: 90 << 30, DiskBytes: 16 << 40} // 20 machines need 80 GiB
		few.Servers.Put(id, s)
	}
	p = whatif.NewSimulation(few, time.Now())
	p.Lose(rack...)
	p.Settle(15*time.Minute, time.Hour)
	o = p.Outcome()
	if len(o.Waiting) == 0 || o.Running+len(o.Waiting) != all || o.Waiting[0].GetStatus().GetReason() == "" {
		t.Errorf("with too little memory: %d running, %d pending", o.Running, len(o.Waiting))
	}
	p.Add(few.Servers.Get(sim.ID("s", 5)), "new")
	p.Settle(15*time.Minute, time.Hour)
	if more := p.Outcome(); more.Running <= o.Running {
		t.Errorf("%d machines running after adding a server, %d before", more.Running, o.Running)
	}
}
