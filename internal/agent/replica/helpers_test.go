package replica

import (
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	wantRunning = argonv1.DesiredState_DESIRED_STATE_RUNNING
	wantStopped = argonv1.DesiredState_DESIRED_STATE_STOPPED
	wantRemoved = argonv1.DesiredState_DESIRED_STATE_REMOVED
)

// noon is when every decision is made.
var noon = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

// placed is a machine on server a with epoch 3.
func placed(wanted argonv1.DesiredState) *argonv1.Machine {
	return &argonv1.Machine{
		Meta: &argonv1.Meta{Id: "m", Name: "web"}, Assignment: &argonv1.Assignment{ServerId: "a", Epoch: 3}, Run: &argonv1.MachineRun{Desired: wanted}, Spec: &argonv1.MachineSpec{StopTimeout: durationpb.New(10 * time.Second)},
	}
}

// leaving is a machine of epoch 3 on server a that goes to b, where it gets
// epoch 5.
func leaving(phase argonv1.MigrationPhase, change ...func(*argonv1.Machine)) *argonv1.Machine {
	m := placed(wantRunning)
	m.Assignment.LastEpoch = 5
	m.Assignment.Migration = &argonv1.Migration{
		Id: "i", ToServerId: "b", Epoch: 5, Phase: phase,
		Since: timestamppb.New(noon.Add(-time.Minute)), Deadline: timestamppb.New(noon.Add(time.Minute)),
	}
	for _, c := range change {
		c(m)
	}
	return m
}

const gib = 1 << 30
