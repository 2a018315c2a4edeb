package machine

import (
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

const (
	cpFailed   = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED
	forSuspend = argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND
)

const manual = argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL

func TestNextForCheckpoint(t *testing.T) {
	running := machineSeen{guests: []guestSeen{runningGuest()}, disks: disksSeen{ready: true, held: true}}
	wantedNow := &catalogv1.Checkpoint{State: cpRequested, Purpose: manual}
	begun := &catalogv1.Checkpoint{State: cpTaking, Purpose: manual, ServerId: "a", Epoch: 3}
	toSuspend := &catalogv1.Checkpoint{State: cpRequested, Purpose: forSuspend}
	for _, tt := range []struct {
		name   string
		c      *catalogv1.Checkpoint
		m      *catalogv1.Machine
		seen   machineSeen
		begun  bool
		barred bool
		want   checkpointStep
	}{
		{name: "wanted", c: wantedNow, m: placed(wantRunning), seen: running, want: take},
		{name: "requested, no lease", c: wantedNow, m: placed(wantRunning), seen: running, barred: true, want: noCheckpointStep},
		{name: "machine on another server", c: wantedNow, m: &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "b", Epoch: 3}, Run: &catalogv1.MachineRun{Desired: wantRunning}}, seen: running, want: noCheckpointStep},
		{name: "no guest", c: wantedNow, m: placed(wantRunning), seen: machineSeen{}, want: noCheckpointStep},
		{name: "stops", c: wantedNow, m: placed(wantStopped), seen: running, want: noCheckpointStep},
		{name: "leaves", c: wantedNow, m: placedWith(wantRunning, func(m *catalogv1.Machine) { m.Assignment.Migration = &argonv1.Migration{} }), seen: running, want: noCheckpointStep},
		{name: "resuming from a checkpoint", c: wantedNow, m: placedWith(wantRunning, resumes("x")), seen: running, want: noCheckpointStep},
		{name: "in progress", c: begun, m: placed(wantRunning), seen: running, begun: true, want: take},
		{name: "started by an earlier run", c: begun, m: placed(wantRunning), seen: running, want: abandon},
		{name: "started on another server", c: &catalogv1.Checkpoint{State: cpTaking, ServerId: "b"}, m: placed(wantRunning), seen: running, want: noCheckpointStep},
		{name: "already completed", c: &catalogv1.Checkpoint{State: cpReady, ServerId: "a"}, m: placed(wantRunning), seen: running, begun: true, want: noCheckpointStep},
		{name: "suspend", c: toSuspend, m: placed(wantSuspended), seen: running, want: take},
		{name: "suspend canceled", c: toSuspend, m: placed(wantRunning), seen: running, want: noCheckpointStep},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := nextForCheckpoint(tt.c, tt.m, "a", tt.seen, tt.begun, !tt.barred); got != tt.want {
				t.Errorf("nextForCheckpoint() = %v, want %v", got, tt.want)
			}
		})
	}
}

// A daemon that finds a paused guest during a suspend does not know whether the guest's memory was
// saved. The daemon must not resume the guest until the catalog shows that the save failed.
func TestGuestAdoptedDuringSuspend(t *testing.T) {
	found := func(state argonv1.CheckpointState, wanted argonv1.DesiredState) machineStep {
		g := &guest{guestSeen: runningGuest()}
		pausedByRequest(&g.guestSeen)
		g.phase.is = arriving // This is the phase that adopt sets.
		local := &machine{guests: map[uint64]*guest{3: g}}
		a := newReconciler(reconcile.Env{ServerID: "a", Now: func() time.Time { return noon }}, Options{})
		a.table.machines["m"], a.table.probe = local, &hypervisor.Probe{}
		m := placed(wanted)
		st := catalog.NewState()
		st.Machines.Put("m", m)
		st.Checkpoints.Put("c", &catalogv1.Checkpoint{Meta: &argonv1.Meta{Id: "c"}, MachineId: "m", Purpose: forSuspend, State: state, ServerId: "a", Epoch: 3})
		plan := a.jobs.NewPlan()
		p := a.BeginPass(plan)
		defer p.End()
		plan.Begin(st, func(int64) bool { return true })
		defer plan.End()
		step, _ := nextForMachine(m, "a", p.observeMachine("machine/m", m, local), true, noon)
		return step
	}
	if got := found(cpTaking, wantSuspended); got != noMachineStep {
		t.Errorf("step while the checkpoint is in progress = %v", got)
	}
	if got := found(cpFailed, wantRunning); got != resumeAfterMigration {
		t.Errorf("step after the checkpoint failed = %v", got)
	}
}

// Reading a large memory image is slow, so progress is reported periodically.
func TestMemoryReadProgress(t *testing.T) {
	now, reports := noon, []string(nil)
	r := &progressReader{
		Reader: iotest.OneByteReader(strings.NewReader("memory")), total: 6, lastReport: noon,
		now:    func() time.Time { now = now.Add(time.Second); return now },
		report: func(far string) { reports = append(reports, far) },
	}
	if got, err := io.ReadAll(r); err != nil || string(got) != "memory" {
		t.Errorf("%q, %v", got, err)
	}
	if want := []string{"3 B of 6 B", "6 B of 6 B"}; !slices.Equal(reports, want) {
		t.Errorf("progress reports = %q, want %q", reports, want)
	}
}
