package machine

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
)

// Each case is a timeline of observed states and the expected result of the wait.
func TestWaitForMachine(t *testing.T) {
	begun := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	is := func(state argonv1.MachineState, reason string, change ...func(*argonv1.Machine)) *argonv1.Machine {
		v := &argonv1.Machine{
			Meta: &argonv1.Meta{Name: "web"}, Spec: &argonv1.MachineSpec{},
			Status: &argonv1.MachineStatus{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, State: state, Reason: reason, Since: timestamppb.New(begun)},
		}
		for _, c := range change {
			c(v)
		}
		return v
	}
	const (
		pending  = argonv1.MachineState_MACHINE_STATE_PENDING
		starting = argonv1.MachineState_MACHINE_STATE_STARTING
		running  = argonv1.MachineState_MACHINE_STATE_RUNNING
		paused   = argonv1.MachineState_MACHINE_STATE_PAUSED
		failed   = argonv1.MachineState_MACHINE_STATE_FAILED
		stopping = argonv1.MachineState_MACHINE_STATE_STOPPING
		stopped  = argonv1.MachineState_MACHINE_STATE_STOPPED
	)
	assigned := func(v *argonv1.Machine) { v.Status.AssignedServerId = "s1" }
	copied := func(line string) func(*argonv1.Machine) {
		return func(v *argonv1.Machine) { v.Status.Activity = []string{line} }
	}
	since := func(s int) func(*argonv1.Machine) {
		return func(v *argonv1.Machine) {
			v.Status.Since = timestamppb.New(begun.Add(time.Duration(s) * time.Second))
		}
	}
	wanted := func(w argonv1.DesiredState, timeout time.Duration) func(*argonv1.Machine) {
		return func(v *argonv1.Machine) {
			v.Status.Desired, v.Spec.StopTimeout = w, durationpb.New(timeout)
		}
	}
	type look struct {
		at   int // seconds since the start
		view *argonv1.Machine
	}
	for _, tt := range []struct {
		name  string
		flags cliflag.Wait
		aim   waitGoal
		looks []look
		says  string // expected error; if empty, the last observation reaches the goal
	}{
		{"runs", cliflag.Wait{}, UntilRunning(), []look{{0, is(pending, "")}, {1, is(running, "")}}, ""},
		{"paused by a user", cliflag.Wait{}, UntilRunning(), []look{
			{0, is(paused, "a disk is full")},
			{1, is(paused, "", func(v *argonv1.Machine) { v.Status.Paused = true })},
		}, ""},
		{"slow image copy", cliflag.Wait{}, UntilRunning(), []look{
			{0, is(pending, "volume web is still being created", copied("1 %"))},
			{110, is(pending, "volume web is still being created", copied("2 %"))},
			{220, is(pending, "volume web is still being created", copied("3 %"))},
			{330, is(running, "")},
		}, ""},
		{"stalled image copy", cliflag.Wait{}, UntilRunning(), []look{
			{0, is(pending, "volume web is still being created", copied("1 %"))},
			{119, is(pending, "volume web is still being created", copied("1 %"))},
			{120, is(pending, "volume web is still being created", copied("1 %"))},
		}, "still pending, with no progress for 2m0s: volume web is still being created"},
		{"timeout", cliflag.Wait{Timeout: time.Minute}, UntilRunning(), []look{
			{0, is(pending, "", copied("1 %"))},
			{60, is(pending, "", copied("99 %"))},
		}, "still pending after 1m0s"},
		{"QEMU exits, then starts", cliflag.Wait{}, UntilRunning(), []look{
			{0, is(starting, "")},
			{1, is(failed, "QEMU has ended", since(1))},
			{2, is(failed, "QEMU has ended", since(1))},
			{3, is(starting, "", since(2))},
			{4, is(failed, "QEMU has ended", since(4))},
			{5, is(running, "")},
		}, ""},
		{"repeated failures", cliflag.Wait{}, UntilRunning(), []look{
			{1, is(failed, "no firmware", since(1))},
			{2, is(failed, "no firmware", since(2))},
			{4, is(failed, "no firmware", since(4))},
		}, "failed: no firmware"},
		{"persistent failure", cliflag.Wait{}, UntilRunning(), []look{
			{1, is(failed, "no QEMU", since(1))},
			{11, is(failed, "no QEMU", since(1))},
		}, "failed: no QEMU"},
		{"damaged checkpoint", cliflag.Wait{}, UntilRunning(), []look{
			{0, is(starting, "")},
			{1, is(stopping, "frame 0 is damaged", wanted(argonv1.DesiredState_DESIRED_STATE_STOPPED, 0))},
		}, "desired state changed to stopped: frame 0 is damaged"},
		{"slow stop", cliflag.Wait{}, UntilStopped(), []look{
			{0, is(stopping, "", wanted(argonv1.DesiredState_DESIRED_STATE_STOPPED, 600*time.Second))},
			{599, is(stopping, "", wanted(argonv1.DesiredState_DESIRED_STATE_STOPPED, 600*time.Second))},
			{601, is(stopped, "", wanted(argonv1.DesiredState_DESIRED_STATE_STOPPED, 600*time.Second))},
		}, ""},
		{"stopped, but still assigned", cliflag.Wait{}, UntilStopped(), []look{
			{0, is(stopped, "", wanted(argonv1.DesiredState_DESIRED_STATE_STOPPED, 0), assigned)},
			{1, is(stopped, "", wanted(argonv1.DesiredState_DESIRED_STATE_STOPPED, 0))},
		}, ""},
		{"no wait", cliflag.Wait{NoWait: true}, UntilRunning(), []look{{0, is(failed, "")}}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newMachineWait("web", tt.flags, tt.aim, begun)
			for i, l := range tt.looks {
				done, err := w.evaluate(proto.CloneOf(l.view), begun.Add(time.Duration(l.at)*time.Second))
				last := i == len(tt.looks)-1
				switch {
				case !last && (done || err != nil):
					t.Fatalf("after %d s: %v, %v", l.at, done, err)
				case last && tt.says == "" && (!done || err != nil):
					t.Errorf("final result: %v, %v", done, err)
				case last && tt.says != "" && (err == nil || !strings.Contains(err.Error(), "machine web: "+tt.says)):
					t.Errorf("final error %v does not contain %q", err, tt.says)
				}
			}
		})
	}
}
