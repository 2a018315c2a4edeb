package volume

import (
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	wantRunning = argonv1.DesiredState_DESIRED_STATE_RUNNING
	wantStopped = argonv1.DesiredState_DESIRED_STATE_STOPPED
)

// placed returns a machine that is assigned to server a with epoch 3.
func placed(wanted argonv1.DesiredState) *catalogv1.Machine {
	return &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "m", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 3}, Run: &catalogv1.MachineRun{Desired: wanted}, Spec: &argonv1.MachineSpec{StopTimeout: durationpb.New(10 * time.Second)},
	}
}
