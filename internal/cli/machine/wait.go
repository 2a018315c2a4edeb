package machine

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// This file waits for machines to reach their desired state.

// waitGoal is the machine state that a command waits for. The wait fails if the machine's desired
// state changes, because the cluster then no longer tries to reach that state.
type waitGoal struct {
	Reached func(*argonv1.Machine) bool
	desired argonv1.DesiredState
}

// UntilRunning is the goal of a start. A machine that a user has paused meanwhile has reached it.
func UntilRunning() waitGoal {
	return waitGoal{client.IsStarted, argonv1.DesiredState_DESIRED_STATE_RUNNING}
}

// untilRestarted is like UntilRunning, but also waits until the machine has been assigned to a
// server again. That is the case once its epoch is greater than the "placement" argument.
func untilRestarted(placement uint64) waitGoal {
	restarted := func(m *argonv1.Machine) bool {
		return m.GetStatus().GetAssignedEpoch() > placement && client.IsStarted(m)
	}
	return waitGoal{restarted, argonv1.DesiredState_DESIRED_STATE_RUNNING}
}

// UntilStopped is the goal of a stop.
func UntilStopped() waitGoal {
	return waitGoal{client.IsStopped, argonv1.DesiredState_DESIRED_STATE_STOPPED}
}

// waitAndPrint waits until the machine reaches the goal, and prints it.
func waitAndPrint(
	ctx context.Context, sess *session.Session, c *client.Client, name string, wait cliflag.Wait, want waitGoal,
	f output.Format,
) error {
	p := sess.StartProgress("machine " + name)
	v, err := Follow(ctx, c, name, wait, want, p.Set)
	p.Stop()
	if err != nil {
		return err
	}
	return printMachine(sess, f, v)
}

// AwaitStart waits until a machine runs, unless it is not meant to run.
func AwaitStart(ctx context.Context, sess *session.Session, c *client.Client, name string, wait cliflag.Wait) error {
	res, err := client.Get[*argonv1.Machine](ctx, c, name)
	if err != nil || res.GetStatus().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return err
	}
	line := sess.StartProgress("machine " + name)
	defer line.Stop()
	_, err = Follow(ctx, c, name, wait, UntilRunning(), line.Set)
	return err
}

// Follow watches a machine until it reaches the goal. It returns an error if the machine keeps
// failing, makes no progress, has its desired state changed, or exceeds the timeout.
func Follow(
	ctx context.Context, c *client.Client, name string, wait cliflag.Wait, want waitGoal, say func(string),
) (v *argonv1.Machine, err error) {
	w := newMachineWait(name, wait, want, time.Now())
	err = watch.Resource(ctx, c, name, func(now *argonv1.Machine) (bool, error) {
		v = now
		say(statusLine(v))
		return w.evaluate(v, time.Now())
	})
	return v, err
}

// statusLine returns a one-line status of a machine.
func statusLine(m *argonv1.Machine) string {
	details := m.GetStatus().GetActivity()
	if reason := m.GetStatus().GetReason(); reason != "" {
		details = append([]string{reason}, details...)
	}
	line := fmt.Sprintf("machine %s: %s", m.GetMeta().GetName(), workload.MachineState(m).Text)
	if len(details) > 0 {
		line += " (" + strings.Join(details, "; ") + ")"
	}
	return line
}

// machineWait tracks the progress that a command has observed while waiting for a machine.
type machineWait struct {
	name    string
	flags   cliflag.Wait
	goal    waitGoal
	started time.Time
	// lastSeen summarizes the machine's most recently observed state. The "changed" field is the
	// time at which that summary last changed.
	lastSeen string
	changed  time.Time
	// failures counts the machine's consecutive failures. failingSince is when the command first
	// saw the latest failure. failedAt is the time of that failure according to the machine's
	// record.
	failures               int
	failingSince, failedAt time.Time
}

func newMachineWait(name string, flags cliflag.Wait, want waitGoal, now time.Time) *machineWait {
	return &machineWait{name: name, flags: flags, goal: want, started: now, changed: now}
}

// evaluate reports whether the machine has reached the state that the command is waiting for. It
// returns an error if the wait has failed.
func (w *machineWait) evaluate(m *argonv1.Machine, now time.Time) (done bool, err error) {
	if w.flags.NoWait || w.goal.Reached(m) {
		return true, nil
	}
	reason := cmp.Or(m.GetStatus().GetReason(), "see `argon events --kind machine --name "+w.name+"`")
	if m.GetStatus().GetDesired() != w.goal.desired {
		return false, fmt.Errorf("machine %s: desired state changed to %s: %s",
			w.name, record.FormatEnum(m.GetStatus().GetDesired()), reason)
	}
	if w.failedPermanently(m.GetStatus(), now) {
		return false, fmt.Errorf("machine %s: failed: %s", w.name, reason)
	}
	looks := fmt.Sprint(statusLine(m), m.GetStatus().GetAssignedEpoch(), m.GetStatus().GetResume().GetVerified())
	if looks != w.lastSeen || m.GetStatus().GetAwaitsStartOrder() {
		w.lastSeen, w.changed = looks, now
	}
	stall := workload.StallTimeout
	if w.goal.desired == argonv1.DesiredState_DESIRED_STATE_STOPPED {
		stall += m.GetSpec().GetStopTimeout().AsDuration()
	}
	state := workload.MachineState(m).Text
	switch {
	case w.flags.Timeout > 0 && now.Sub(w.started) >= w.flags.Timeout:
		return false, fmt.Errorf("machine %s: still %s after %v: %s", w.name, state, w.flags.Timeout, reason)
	case w.flags.Timeout == 0 && now.Sub(w.changed) >= stall:
		return false, fmt.Errorf("machine %s: still %s, with no progress for %v: %s", w.name, state, stall, reason)
	}
	return false, nil
}

// failedPermanently reports whether the machine has failed often enough, or for long enough, to end
// the wait.
func (w *machineWait) failedPermanently(s *argonv1.MachineStatus, now time.Time) bool {
	if s.GetState() != argonv1.MachineState_MACHINE_STATE_FAILED {
		return false
	}
	if at := s.GetSince().AsTime(); w.failures == 0 || !at.Equal(w.failedAt) {
		w.failures++
		w.failingSince, w.failedAt = now, at
	}
	return w.failures >= workload.MaxFailures || now.Sub(w.failingSince) >= workload.FailureTimeout
}
