package machine

import (
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// The CLI stops waiting for a migrated machine if its new server will never report it as resumed.
func TestSettled(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*argonv1.Machine)
		want   bool
	}{
		"about to resume": {func(*argonv1.Machine) {}, false},
		"paused by a slow switchover": {func(m *argonv1.Machine) {
			m.Status.State, m.Status.Reason = argonv1.MachineState_MACHINE_STATE_PAUSED, record.FinishingMigration
		}, false},
		"resumed":                             {func(m *argonv1.Machine) { m.Status.LastMigration.Resumed = timestamppb.Now() }, true},
		"stopped":                             {func(m *argonv1.Machine) { m.Status.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED }, true},
		"restarted elsewhere":                 {func(m *argonv1.Machine) { m.Status.AssignedEpoch = 5 }, true},
		"unassigned":                          {func(m *argonv1.Machine) { m.Status.State = argonv1.MachineState_MACHINE_STATE_PENDING }, true},
		"paused by a full disk on the target": {func(m *argonv1.Machine) { m.Status.State = argonv1.MachineState_MACHINE_STATE_PAUSED }, true},
	} {
		m := &argonv1.Machine{
			Status: &argonv1.MachineStatus{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, AssignedEpoch: 4, LastMigration: &argonv1.MigrationReport{Id: "i"}, State: argonv1.MachineState_MACHINE_STATE_RUNNING, Epoch: 4},
		}
		c.change(m)
		if got := settled(m); got != c.want {
			t.Errorf("%s: settled() = %v", name, got)
		}
	}
}
