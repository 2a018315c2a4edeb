package app

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/output"
)

func TestListShowsInstanceProblems(t *testing.T) {
	column := appColumns[slices.IndexFunc(appColumns, func(c output.Column[*argonv1.App]) bool { return c.Name == "problem" })]
	const pending = argonv1.MachineState_MACHINE_STATE_PENDING
	for want, status := range map[string]*argonv1.MachineStatus{
		"instance 1 has failed: exit status 1":     {State: argonv1.MachineState_MACHINE_STATE_FAILED, Reason: "exit status 1"},
		"instance 1 is pending: server s2 is lost": {State: pending, Reason: "server s2 is lost", ServerLost: true},
		"": {State: pending, Reason: "starting on s1"},
	} {
		status.InstanceOf = &argonv1.InstanceOf{Number: 1}
		v := &argonv1.App{Status: &argonv1.AppStatus{Instances: []*argonv1.Machine{{Status: status}}}}
		if got := column.Value(v).Text; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestWaitOutlastsACrashLoop(t *testing.T) {
	status := &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING, ServerId: "s", Crashes: 2}
	m := &argonv1.Machine{Status: status}
	v := &argonv1.App{
		Status: &argonv1.AppStatus{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, DesiredInstances: 1, Healthy: 1, Instances: []*argonv1.Machine{m}},
	}
	w, now := &appWait{}, time.Now()
	if early, late := w.isStable(v, now), w.isStable(v, now.Add(time.Minute)); early || !late {
		t.Errorf("stable just after a restart: %v; a minute later: %v", early, late)
	}
	w, status.Crashes, status.Since = &appWait{deployment: true}, 0, timestamppb.New(now)
	if early, late := w.isStable(v, now), w.isStable(v, now.Add(time.Minute)); early || !late {
		t.Errorf("stable just after the first start: %v; a minute later: %v", early, late)
	}
}

func TestWaitEndsWhenAnInstanceStaysStopped(t *testing.T) {
	v := &argonv1.App{Status: &argonv1.AppStatus{Updating: true, UpdatePaused: true, DesiredInstances: 1, Failed: 1}}
	w := &appWait{}
	w.flags.Timeout, w.started = time.Hour, time.Now()
	if _, err := w.check(v, w.started); err == nil {
		t.Error("the wait continues")
	}
}
