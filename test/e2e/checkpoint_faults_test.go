package e2e_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/test/harness"
)

// Each fault takes about ten seconds, so only a subset runs by default.
var allFaults = flag.Bool("all-faults", false, "inject every fault at every checkpoint step instead of a subset")

const (
	cpTaking    = argonv1.CheckpointState_CHECKPOINT_STATE_TAKING
	cpReady     = argonv1.CheckpointState_CHECKPOINT_STATE_READY
	isRunning   = argonv1.MachineState_MACHINE_STATE_RUNNING
	isSuspended = argonv1.MachineState_MACHINE_STATE_SUSPENDED
	isStopped   = argonv1.MachineState_MACHINE_STATE_STOPPED
)

// checkpointFixture holds the cluster and the single guest that all subtests of
// TestCheckpointFaults share.
type checkpointFixture struct {
	*harness.Cluster
	netns bool
	// watch verifies that no acknowledged write is lost. It must be stopped before the guest is
	// restored to a checkpoint.
	watch *harness.Watcher
	// The kept field is the guest's last counter report from before the checkpoint named keptName
	// was taken. That checkpoint exists for the whole test.
	kept counter.Report
}

const keptName = "kept"

// machineRecords holds the machine's records as read from the API at one time.
type machineRecords struct {
	machine     *argonv1.Machine
	checkpoints []*argonv1.CheckpointView
	disk        *argonv1.Volume
}

// newest returns the most recently requested checkpoint.
func (r machineRecords) newest() *argonv1.Checkpoint {
	var c *argonv1.Checkpoint
	for _, v := range r.checkpoints {
		if v.GetCheckpoint().GetMeta().GetName() != keptName && v.GetCheckpoint().GetMeta().GetId() > c.GetMeta().GetId() {
			c = v.GetCheckpoint()
		}
	}
	return c
}

// Each of these predicates identifies one step of an operation, at which the test can inject a
// fault. A predicate reports whether the machine's records show that the operation has reached the
// step.
var (
	memorySaveStarted     = func(r machineRecords) bool { return r.newest().GetState() == cpTaking }
	diskSnapshotRequested = func(r machineRecords) bool {
		return r.newest().GetState() == cpTaking && len(r.newest().GetSnapshots()) > 0
	}
	memorySaveInProgress = func(r machineRecords) bool {
		id := r.newest().GetSnapshots()[r.disk.GetMeta().GetId()]
		for _, s := range r.disk.GetStatus().GetSnapshots() {
			if id != 0 && s.GetId() == id && s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_READY {
				return r.newest().GetState() == cpTaking
			}
		}
		return false
	}
	isPlaced = func(r machineRecords) bool {
		return r.machine.GetStatus().GetResume() != nil && r.machine.GetStatus().GetAssignedServerId() != ""
	}
	memoryRestoreInProgress = func(r machineRecords) bool {
		return isPlaced(r) && r.machine.GetStatus().GetResume().GetVerified() && r.machine.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_STARTING
	}
)

// TestCheckpointFaults injects a fault at a step of a checkpoint, a suspend or a resume on another
// server. After every fault:
//   - at most one guest has run at any time, and exactly one runs in the end (none if the machine
//     is suspended);
//   - an incomplete checkpoint is unusable, and its space is reclaimed;
//   - no acknowledged write is lost;
//   - the machine can be checkpointed again.
func TestCheckpointFaults(t *testing.T) {
	enableLiveSave(t)
	o := newCheckpointFixture(t)
	checkpointing := func(o *checkpointFixture, via, _ *devcluster.Server) error {
		return o.try(via, "machine", "checkpoint", machine, "--name", "new")
	}
	suspending := func(o *checkpointFixture, via, _ *devcluster.Server) error {
		return o.try(via, "machine", "suspend", machine)
	}
	resuming := func(o *checkpointFixture, via, to *devcluster.Server) error {
		return o.try(via, "machine", "resume", machine, "--on", to.Name, "--timeout", "90s")
	}
	goingBack := func(o *checkpointFixture, via, to *devcluster.Server) error {
		return o.try(via, "machine", "resume", machine, "--from", keptName, "--on", to.Name, "--timeout", "90s")
	}
	for _, tt := range []struct {
		what string
		from argonv1.MachineState // initial state of the machine
		do   func(o *checkpointFixture, via, to *devcluster.Server) error
		at   string
		step func(machineRecords) bool
		// The "some" field lists the faults that are injected by default, when -all-faults is not
		// set.
		some []fault
	}{
		{"checkpoint", isRunning, checkpointing, "during disk snapshot", diskSnapshotRequested, []fault{daemonDies}},
		{"checkpoint", isRunning, checkpointing, "during memory save", memorySaveInProgress, nil},
		{"suspend", isRunning, suspending, "during memory save", memorySaveStarted, []fault{daemonDies, serverIsCut}},
		{"resume", isSuspended, resuming, "after placement", isPlaced, []fault{leaderDies}},
		{"resume", isSuspended, resuming, "during memory restore", memoryRestoreInProgress, nil},
		{"resume from a checkpoint", isStopped, goingBack, "after placement", isPlaced, nil},
		{"resume from a checkpoint", isStopped, goingBack, "during memory restore", memoryRestoreInProgress, []fault{guestDies}},
	} {
		for _, f := range []fault{daemonDies, guestDies, serverDies, leaderDies, serverIsCut} {
			if !slices.Contains(tt.some, f) && !*allFaults || f == serverIsCut && !o.netns {
				continue
			}
			t.Run(fmt.Sprintf("%s/%s/%s", tt.what, tt.at, f), func(t *testing.T) {
				o := o.forTest(t)
				o.enterState(tt.from)
				o.injectAt(f, tt.step, tt.do)
				o.settle()
				o.verify(tt.from == isStopped)
			})
			if t.Failed() {
				return // the subtests share one guest and cluster, so later results would be meaningless
			}
		}
	}
}

func newCheckpointFixture(t *testing.T) *checkpointFixture {
	netns := os.Geteuid() == 0
	o := &checkpointFixture{Cluster: harness.Up(t, devcluster.Options{Servers: 3, Netns: netns}), netns: netns}
	startCounter(t, o.Cluster, "2")
	o.watch = o.Watch(port, o.Servers()...)
	awaitCount(o.Cluster, o.watch, 3)
	o.WatchExclusive(machine, 5*time.Millisecond)
	// Fill memory with incompressible data so that saving it takes a while.
	con := o.Console(o.S(1), machine)
	con.Send("dd if=/dev/urandom of=/run/noise bs=1M count=40 2>/dev/null; echo filled $((6 * 7))\n")
	con.Expect("filled 42")
	o.kept = guestReport(o.Cluster, o.S(1))
	o.Argon(o.S(1), "machine", "checkpoint", machine, "--name", keptName)
	return o
}

// forTest returns a copy of the fixture whose helpers report failures to t.
func (o *checkpointFixture) forTest(t *testing.T) *checkpointFixture {
	other := *o
	other.Cluster = &harness.Cluster{Cluster: o.Cluster.Cluster, T: t}
	return &other
}

// try runs a command that may fail.
func (o *checkpointFixture) try(s *devcluster.Server, args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), harness.Timeout)
	defer cancel()
	_, err := s.Exec(ctx, args...)
	return err
}

// readRecords reads the records from server s. ok is false if a request fails.
func (o *checkpointFixture) readRecords(s *devcluster.Server) (r machineRecords, ok bool) {
	m, err := o.Machine(s, machine)
	if err != nil {
		return r, false
	}
	v, err := o.Volume(s, machine)
	if err != nil {
		return r, false
	}
	ctx, cancel := context.WithTimeout(o.T.Context(), 10*time.Second)
	defer cancel()
	res, err := o.API(s).Checkpoints.ListCheckpoints(ctx, &argonv1.ListCheckpointsRequest{})
	return machineRecords{machine: m, checkpoints: res.GetCheckpoints(), disk: v}, err == nil
}

// enterState puts the machine into the state that it must be in before a fault is injected.
func (o *checkpointFixture) enterState(state argonv1.MachineState) {
	o.T.Helper()
	s := o.S(1)
	switch state {
	case isSuspended:
		o.Argon(s, "machine", "suspend", machine)
	case isStopped:
		o.watch.Stop() // the guest will be restored to a checkpoint
		o.Argon(s, "machine", "stop", machine)
	}
}

// injectAt starts an operation by calling the "do" callback. Once the step predicate returns true,
// it injects the fault f into the machine's server or the leader.
func (o *checkpointFixture) injectAt(f fault, step func(machineRecords) bool, do func(o *checkpointFixture, via, to *devcluster.Server) error) {
	o.T.Helper()
	leader := leaderOf(o.Cluster, o.S(1))
	home := leader
	if r, ok := o.readRecords(leader); ok && r.machine.GetStatus().GetAssignedServerId() != "" {
		home = o.ByID(leader, r.machine.GetStatus().GetAssignedServerId())
	}
	// Send the request to a server that survives the fault, wherever the machine is placed.
	via := o.Other(home.Name, leader.Name)
	to := o.Other(via.Name, home.Name)
	answered := make(chan error, 1)
	go func() { answered <- do(o, via, to) }()
	over := false
	for reached := false; !reached && !over; {
		r, ok := o.readRecords(via)
		reached = ok && step(r)
		select {
		case err := <-answered:
			o.T.Logf("operation finished before the step was observed: %v", err)
			over = true
		case <-time.After(time.Millisecond):
		}
	}
	r, _ := o.readRecords(via)
	at := to
	if id := r.machine.GetStatus().GetAssignedServerId(); id != "" {
		at = o.ByID(via, id)
	}
	heal := f.inject(o, at, leader)
	if r, ok := o.readRecords(via); ok {
		o.T.Logf("injected fault on %s (leader %s): checkpoint %v, machine %v", at.Name, leader.Name, r.newest().GetState(), r.machine.GetStatus().GetState())
	}
	if !over {
		o.T.Logf("command result: %v", <-answered)
	}
	heal()
}

// fault is a failure to inject.
type fault string

const (
	daemonDies  fault = "daemon killed"
	guestDies   fault = "QEMU killed"
	serverDies  fault = "server killed"
	leaderDies  fault = "leader killed"
	serverIsCut fault = "server partitioned"
)

// inject injects the fault and returns a function that recovers from it.
func (f fault) inject(o *checkpointFixture, at, leader *devcluster.Server) (heal func()) {
	ctx := o.T.Context()
	switch f {
	case daemonDies:
		must(o.T, at.Kill(ctx, devcluster.Daemon))
		return func() {
			o.Eventually("the supervisor restarts the daemon", func() bool {
				res, err := o.Status(at)
				return err == nil && res.GetState() == argonv1.ClusterState_CLUSTER_STATE_READY
			})
		}
	case guestDies:
		must(o.T, at.Kill(ctx, devcluster.Guests))
		return func() {}
	case serverIsCut:
		must(o.T, at.Cut(ctx))
		return func() { must(o.T, at.Heal(ctx)) }
	case leaderDies:
		at = leader
	}
	must(o.T, at.Kill(ctx))
	return func() { must(o.T, at.Start(ctx)) }
}

// settle waits until no operation is in progress, and then ensures that the machine is running.
func (o *checkpointFixture) settle() {
	o.T.Helper()
	s := o.S(1)
	var state argonv1.MachineState
	o.Eventually("no operation is in progress", func() bool {
		r, ok := o.readRecords(s)
		m := r.machine
		for _, v := range r.checkpoints {
			ok = ok && v.GetCheckpoint().GetState() != argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED && v.GetCheckpoint().GetState() != cpTaking
		}
		state = m.GetStatus().GetState()
		switch m.GetStatus().GetDesired() {
		case argonv1.DesiredState_DESIRED_STATE_RUNNING:
			return ok && state == isRunning && m.GetStatus().GetEpoch() == m.GetStatus().GetAssignedEpoch() && m.GetStatus().GetResume() == nil
		case argonv1.DesiredState_DESIRED_STATE_SUSPENDED:
			return ok && state == isSuspended && m.GetStatus().GetAssignedServerId() == "" && m.GetStatus().GetResume() != nil
		}
		return ok && state == isStopped && m.GetStatus().GetAssignedServerId() == ""
	})
	if state == isRunning {
		awaitSingleGuest(o.Cluster)
		return
	}
	if n := len(harness.Executing(o.QEMUs(machine))); n != 0 {
		o.T.Errorf("%d guests are running for a machine in state %v, want 0", n, state)
	}
	o.Eventually("no frozen guest is left", func() bool { return len(o.QEMUs(machine)) == 0 })
	o.T.Logf("machine settled in state %v", state)
	if state == isSuspended {
		o.Argon(s, "machine", "resume", machine)
	} else {
		o.Argon(s, "machine", "resume", machine, "--from", keptName)
	}
	o.Running(s, machine)
	awaitSingleGuest(o.Cluster)
}

// verify checks the guest's data after a fault. It also checks the checkpoints, both complete and
// incomplete. wentBack is true if the guest was restored to the checkpoint named keptName.
func (o *checkpointFixture) verify(wentBack bool) {
	o.T.Helper()
	s := o.S(1)
	now := guestReport(o.Cluster, s)
	if wentBack {
		// The guest has either resumed from the checkpoint's memory or booted from the checkpoint's
		// disk.
		if now.Count < o.kept.Count || now.Boot != o.kept.Boot && now.Found < o.kept.Count {
			o.T.Errorf("guest reported %+v at the checkpoint and %+v after the restore", o.kept, now)
		}
	} else {
		awaitCount(o.Cluster, o.watch, 3)
		if now.Boot != o.kept.Boot && now.Found < o.kept.Count {
			o.T.Errorf("guest lost data across a reboot: %+v", now)
		}
	}
	o.checkSpaceReclaimed()
	o.Argon(s, "machine", "checkpoint", machine, "--name", "again")
	if v := getCheckpoint(o.Cluster, s, "again"); v.GetUnusableReason() != "" {
		o.T.Errorf("checkpoint taken after the fault is unusable: %s", v.GetUnusableReason())
	}
	o.Argon(s, "checkpoint", "rm", "again")
	o.Healthy(s, machine)
	if v := getCheckpoint(o.Cluster, s, keptName); v.GetUnusableReason() != "" {
		o.T.Errorf("checkpoint taken before the fault is unusable: %s", v.GetUnusableReason())
	}
}

// checkSpaceReclaimed checks that the checkpoint that was requested during the fault is either
// complete or rejected as unusable. It also checks that removing the checkpoint leaves no volume,
// snapshot or file behind.
func (o *checkpointFixture) checkSpaceReclaimed() {
	o.T.Helper()
	s := o.S(1)
	r, ok := o.readRecords(s)
	if !ok {
		o.T.Fatal("failed to read the records")
	}
	if c := r.newest(); c.GetMeta().GetName() == "new" {
		if c.GetState() != cpReady {
			if got := o.ArgonFails(s, "machine", "clone", machine, "other", "--checkpoint", "new"); !strings.Contains(got, "is unusable") {
				o.T.Errorf("clone of an incomplete checkpoint: %s", got)
			}
		}
		o.Argon(s, "checkpoint", "rm", "new")
	}
	kept := getCheckpoint(o.Cluster, s, keptName).GetCheckpoint()
	o.Eventually("only the kept checkpoint remains", func() bool {
		return strings.Count(o.Argon(s, "volume", "ls", "--all"), "memory-") == 1 &&
			strings.Count(o.Argon(s, "snapshot", "ls"), "checkpoint-") == 1
	})
	o.Eventually("no server has files of other checkpoints", func() bool {
		for _, x := range o.Servers() {
			dirs, err := filepath.Glob(filepath.Join(x.Dir, "volumes", "*"))
			must(o.T, err)
			for _, dir := range dirs {
				if id := filepath.Base(dir); len(id) == len(kept.GetMemoryVolumeId()) && id != kept.GetMemoryVolumeId() && id != r.disk.GetMeta().GetId() {
					return false
				}
			}
		}
		return true
	})
}
