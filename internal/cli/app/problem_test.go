package app

import (
	"slices"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/output"
)

func TestListShowsFailedInstance(t *testing.T) {
	v := &argonv1.AppView{Instances: []*argonv1.MachineView{{Machine: &argonv1.Machine{
		InstanceOf: &argonv1.InstanceOf{Number: 1},
		Status:     &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_FAILED, Reason: "exit status 1"},
	}}}}
	column := appColumns[slices.IndexFunc(appColumns, func(c output.Column[*argonv1.AppView]) bool { return c.Name == "problem" })]
	if got, want := column.Value(v).Text, "instance 1 has failed: exit status 1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
