package machine

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestStartOrder(t *testing.T) {
	const delay, limit = time.Minute, time.Minute + startOrderTimeout
	now := time.Now()
	for name, c := range map[string]struct {
		state       argonv1.MachineState // of the first machine
		age, waited time.Duration
		project     string
		stale       bool
		want        string
	}{
		"starting":         {state: stateStarting, want: "machine first"},
		"within the delay": {state: stateRunning, want: "delay of machine first"},
		"after the delay":  {state: stateRunning, age: delay},
		"stale status":     {state: stateRunning, age: delay, stale: true, want: "machine first"},
		"failed":           {state: stateFailed},
		"long unplaceable": {state: statePending, age: time.Hour},
		"stuck":            {state: stateStarting, waited: limit},
		"wrong clock":      {state: stateRunning, age: -time.Hour, waited: limit},
		"another project":  {state: stateStarting, project: "other"},
	} {
		st := catalog.NewState()
		st.Leases.Put("s", &argonv1.Lease{})
		add := func(name, project string, order uint32, state argonv1.MachineState) *catalogv1.Machine {
			st.Machines.Put(name, &catalogv1.Machine{
				Meta: &argonv1.Meta{Id: name, Name: name, Project: project}, Assignment: &catalogv1.Assignment{ServerId: "s"},
				Spec:   &argonv1.MachineSpec{StartOrder: order, StartDelay: durationpb.New(delay)},
				Run:    &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
				Status: &catalogv1.MachineStatus{State: state, Since: timestamppb.New(now.Add(-c.age))},
			})
			return st.Machines.Get(name)
		}
		add("first", c.project, 1, c.state)
		second, last := add("second", "", 2, stateStarting), add("last", "", 0, stateStarting)
		order := startOrder{st, now, func(*catalogv1.Machine) bool { return c.stale }}
		if got := order.blocker(second, c.waited); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if order.blocker(last, c.waited) == "" {
			t.Errorf("%s: the machine without an order overtakes the second", name)
		}
	}
}
