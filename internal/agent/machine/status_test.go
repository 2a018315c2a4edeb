package machine

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// A guest that outlives the loss of its server's lease is not reported as a new start.
func TestStatusAfterServerReturns(t *testing.T) {
	m, since := placed(wantRunning), timestamppb.New(time.Unix(1000, 0))
	m.Status = &catalogv1.MachineStatus{
		State: statePending, ServerId: "a", Epoch: m.GetAssignment().GetEpoch(), Starts: 1,
		BeforeLoss: &catalogv1.ReportedState{State: stateRunning, Since: since},
	}
	old := record.ReportedStatus(m)
	want := &catalogv1.MachineStatus{State: stateRunning, ServerId: "a", Epoch: m.GetAssignment().GetEpoch(), Starts: 1, Since: since}
	if changed := (observation{state: stateRunning}).apply(m, "a", time.Unix(2000, 0)); !changed || !proto.Equal(m.GetStatus(), want) {
		t.Errorf("changed = %v, status = %v; want %v", changed, m.GetStatus(), want)
	}
	if e := statusEvent(m, old, "a"); e != nil {
		t.Errorf("unexpected event %v", e)
	}
}

func TestCrashCountEndsAfterLongRun(t *testing.T) {
	m, g := placed(wantRunning), &guest{since: noon}
	g.adopted = true
	local := &machine{failures: failures{crashes: 2}, guests: map[uint64]*guest{0: g}}
	for uptime, want := range map[time.Duration]uint32{time.Second: 2, longRun: 0} {
		observation{state: stateRunning, crashes: local.recentCrashes(noon.Add(uptime))}.apply(m, "a", noon)
		if got := m.GetStatus().GetCrashes(); got != want {
			t.Errorf("%d crashes after %v, want %d", got, uptime, want)
		}
	}
}

func TestOnlyLongPausesAreReported(t *testing.T) {
	m := placed(wantRunning)
	for cause, g := range map[string]guestSeen{
		"checkpoint": {phase: guestPhase{is: saving}},
		"migration":  {phase: guestPhase{is: handingOver}, status: hypervisor.Status{State: hypervisor.Switchover}},
	} {
		g.adopted, g.epoch = true, m.GetAssignment().GetEpoch()
		for _, g.longPause = range []bool{false, true} {
			got, _ := observe(m, m.GetAssignment().GetServerId(), machineSeen{guests: []guestSeen{g}}, true)
			if (got.state == statePaused) != g.longPause {
				t.Errorf("%s, long pause %v: got %v", cause, g.longPause, got.state)
			}
		}
	}
}
