package app

import (
	"slices"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/output"
)

func TestListShowsInstanceProblems(t *testing.T) {
	column := appColumns[slices.IndexFunc(appColumns, func(c output.Column[*argonv1.AppView]) bool { return c.Name == "problem" })]
	const pending = argonv1.MachineState_MACHINE_STATE_PENDING
	for want, status := range map[string]*argonv1.MachineStatus{
		"instance 1 has failed: exit status 1":     {State: argonv1.MachineState_MACHINE_STATE_FAILED, Reason: "exit status 1"},
		"instance 1 is pending: server s2 is lost": {State: pending, Reason: "server s2 is lost", BeforeLoss: &argonv1.ReportedState{}},
		"": {State: pending, Reason: "starting on s1"},
	} {
		v := &argonv1.AppView{Instances: []*argonv1.MachineView{{Machine: &argonv1.Machine{InstanceOf: &argonv1.InstanceOf{Number: 1}, Status: status}}}}
		if got := column.Value(v).Text; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
