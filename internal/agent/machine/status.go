package machine

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

const (
	statePending  = argonv1.MachineState_MACHINE_STATE_PENDING
	stateStarting = argonv1.MachineState_MACHINE_STATE_STARTING
	stateRunning  = argonv1.MachineState_MACHINE_STATE_RUNNING
	statePaused   = argonv1.MachineState_MACHINE_STATE_PAUSED
	stateStopping = argonv1.MachineState_MACHINE_STATE_STOPPING
	stateStopped  = argonv1.MachineState_MACHINE_STATE_STOPPED
	stateFailed   = argonv1.MachineState_MACHINE_STATE_FAILED

	stateSuspending = argonv1.MachineState_MACHINE_STATE_SUSPENDING
	stateSuspended  = argonv1.MachineState_MACHINE_STATE_SUSPENDED
)

// observation is a machine's state as this server sees it.
type observation struct {
	state        argonv1.MachineState
	reason       string
	acceleration hypervisor.Acceleration
	machineType  string
	trackable    bool
	guest        *argonv1.GuestInfo
	// limits describes the limits that could not be applied.
	limits string
	// devices explains why the devices do not match the desired state yet.
	devices string
	// unhealthy is set if the health check is failing.
	unhealthy bool
	// awaitsOrder is set while the start order delays the machine.
	awaitsOrder bool
	// lastFailure describes the last crash that this daemon process has seen.
	lastFailure string
	crashes     uint32
	prepared    *catalogv1.PreparedImage
	// diskSizes are the sizes of the disks as announced to the guest.
	diskSizes []*argonv1.DiskSize
}

// observe returns the state of a machine that is assigned to this server. ok is false while the
// state is unknown, which happens in two cases. In the first, the daemon has found a guest but has
// not connected to it yet. In the second, this server is not allowed to start workloads, so another
// server might have taken the machine over.
func observe(m *catalogv1.Machine, serverID string, seen machineSeen, allowed bool) (o observation, ok bool) {
	if !reconcile.AssignedTo(m, serverID) {
		return observation{}, false
	}
	if len(seen.guests) > 0 {
		// A guest that has exited or belongs to another epoch is about to be reaped or killed.
		g := seen.guests[0]
		if g.exited || g.epoch != m.GetAssignment().GetEpoch() || !g.adopted || inTransit(g) && !longSwitchover(g) || beingSent(m, g) {
			return observation{}, false
		}
		if !allowed && m.GetStatus().GetBeforeLoss() != nil {
			return observation{}, false // The controller would mark the machine as lost again.
		}
		return observeGuest(m, g, seen.disks), true
	}
	switch {
	case record.ToSuspend(m):
		return observeSuspended(m, seen.disks)
	case !record.ToRunHere(m) && seen.disks.held:
		return observation{state: stateStopping, reason: whyStopped(m)}, true
	case !record.ToRunHere(m):
		return observation{state: stateStopped, reason: whyStopped(m)}, true
	case !allowed:
		return observation{}, false
	case seen.orderBlocker != "":
		return observation{state: stateStarting, reason: seen.orderBlocker, awaitsOrder: true}, true
	case seen.failure != "":
		return observation{state: stateFailed, reason: seen.failure}, true
	}
	return observation{state: stateStarting, reason: cmp.Or(seen.doing, seen.disks.waitReason)}, true
}

// observeSuspended returns the state of a machine that has no guest and whose desired state is
// suspended. If no checkpoint holds the machine's memory, that memory is lost and the desired state
// is about to revert to running.
func observeSuspended(m *catalogv1.Machine, disks disksSeen) (o observation, ok bool) {
	switch {
	case m.GetRun().GetResume() == nil:
		return observation{}, false
	case disks.held:
		return observation{state: stateSuspending}, true
	}
	return observation{state: stateSuspended}, true
}

// whyStopped returns the recorded stop reason, which is preserved until the next start.
func whyStopped(m *catalogv1.Machine) string {
	if s := m.GetStatus(); s.GetState() == stateStopping || s.GetState() == stateStopped {
		return s.GetReason()
	}
	return ""
}

func observeGuest(m *catalogv1.Machine, g guestSeen, disks disksSeen) observation {
	o := observation{
		state: stateRunning, acceleration: g.acceleration, machineType: g.machineType, guest: g.info,
		limits: g.limits.detail, devices: g.hardware.detail, unhealthy: g.status.Unhealthy, trackable: g.trackable,
	}
	o.diskSizes = g.hardware.reported
	switch {
	case record.ToSuspend(m):
		o.state = stateSuspending
	case longSwitchover(g):
		o.state, o.reason = statePaused, record.FinishingMigration
	case g.isSaving() && g.longPause:
		o.state, o.reason = statePaused, "its memory is being saved"
	case g.isSaving():
		// The usual brief pause is not reported.
	case !record.ToRunHere(m) || !g.stop.pressedAt.IsZero():
		o.state = stateStopping
	case g.status.State == hypervisor.ShutDown:
		o.state, o.reason = stateStopping, "powered off from inside"
	case g.status.State == hypervisor.Halted:
		o.state, o.reason = statePaused, processHalted
	case g.status.State == hypervisor.Paused && m.GetRun().GetPaused():
		o.state, o.reason = statePaused, "paused by a user"
	case g.status.State == hypervisor.Crashed:
		o.state, o.reason = stateStopping, "crashed: "+string(g.status.Reason)
	case g.status.State == hypervisor.Paused:
		o.state, o.reason = statePaused, cmp.Or(disks.waitReason, string(g.status.Reason))
	case disks.waitReason != "":
		o.state, o.reason = statePaused, disks.waitReason
	default:
		o.reason = g.status.HealthFailure
	}
	return o
}

// processHalted is the status reason for a guest in state hypervisor.Halted. It is used when such a
// guest is reported as paused, and when it is killed.
const processHalted = "guest process was stopped by a signal"

// apply writes an observation to a machine's status and reports whether the status changed.
func (o observation) apply(m *catalogv1.Machine, serverID string, now time.Time) bool {
	old, markedLost := record.ReportedStatus(m), m.GetStatus().GetBeforeLoss() != nil
	next := &catalogv1.MachineStatus{
		State: o.state, ServerId: serverID, Epoch: m.GetAssignment().GetEpoch(),
		Reason:       fieldlimit.Truncate(o.reason),
		Acceleration: accelerationOf(o.acceleration), MachineType: o.machineType, Starts: old.GetStarts(), Since: old.GetSince(),
		Guest: o.guest, AwaitsStartOrder: o.awaitsOrder,
		LimitsDetail: o.limits, DevicesDetail: o.devices, Unhealthy: o.unhealthy, DiskSizes: o.diskSizes,
		PreparedImage: o.prepared, LastFailure: fieldlimit.Truncate(o.lastFailure), Crashes: o.crashes, Trackable: o.trackable,
	}
	if next.LastFailure == "" && old.GetEpoch() == next.Epoch {
		next.LastFailure = old.GetLastFailure()
	}
	if record.GuestIn(o.state) && next.Acceleration == argonv1.Acceleration_ACCELERATION_UNSPECIFIED {
		next.Acceleration = old.GetAcceleration()
	}
	if record.GuestIn(o.state) && next.MachineType == "" {
		next.MachineType = old.GetMachineType()
	}
	same := old.GetState() == next.State && old.GetUnhealthy() == o.unhealthy && old.GetServerId() == serverID &&
		old.GetEpoch() == next.Epoch
	if same && !markedLost && old.GetReason() == next.Reason && old.GetAcceleration() == next.Acceleration &&
		proto.Equal(old.GetGuest(), next.Guest) &&
		old.GetLimitsDetail() == o.limits && old.GetDevicesDetail() == o.devices && old.GetMachineType() == next.MachineType &&
		old.GetCrashes() == o.crashes && old.GetTrackable() == o.trackable &&
		old.GetLastFailure() == next.LastFailure && proto.Equal(old.GetPreparedImage(), o.prepared) &&
		slices.EqualFunc(old.GetDiskSizes(), o.diskSizes, func(a, b *argonv1.DiskSize) bool { return proto.Equal(a, b) }) {
		return false
	}
	if !same {
		next.Since = timestamppb.New(now)
	}
	if o.hasGuest() && (!record.GuestIn(old.GetState()) || old.GetEpoch() != next.Epoch) {
		next.Starts++
	}
	m.Status = next
	return true
}

// hasGuest reports whether a guest was observed. The stopping state does not imply a guest: a
// machine that is stopped before its guest starts stays in that state until its disks are detached.
func (o observation) hasGuest() bool {
	return record.GuestIn(o.state) && (o.state != stateStopping || o.acceleration != "")
}

// statusEvent returns the event for a status change, or nil if there is none.
func statusEvent(m *catalogv1.Machine, old *catalogv1.MachineStatus, serverName string) *argonv1.Event {
	now := m.GetStatus()
	if now.GetState() == old.GetState() && now.GetEpoch() == old.GetEpoch() {
		switch {
		case now.GetUnhealthy() && (!old.GetUnhealthy() || old.GetReason() == "" && now.GetReason() != ""):
			return record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-unhealthy",
				cmp.Or(now.GetReason(), "health check is failing"))
		case old.GetUnhealthy() && !now.GetUnhealthy():
			return record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-healthy", "healthy")
		}
		return nil
	}
	started := !record.GuestIn(old.GetState()) || old.GetEpoch() != now.GetEpoch()
	switch now.GetState() {
	case stateRunning:
		if started {
			return record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-started",
				fmt.Sprintf("running on %s (%s)", serverName, record.FormatEnum(now.GetAcceleration())))
		}
		if old.GetState() == statePaused {
			return record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-unpaused", "resumed")
		}
	case statePaused:
		if m.GetRun().GetPaused() {
			return record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-paused", now.GetReason())
		}
		if started { // The guest started paused, because a disk was not ready.
			return record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-started",
				fmt.Sprintf("running on %s (%s), but paused: %s", serverName, record.FormatEnum(now.GetAcceleration()), now.GetReason()))
		}
		return record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-paused", "paused: "+now.GetReason())
	case stateSuspended:
		return record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-suspended", "suspended; memory saved to the store")
	case stateStopped:
		return record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-stopped", cmp.Or(now.GetReason(), "stopped"))
	case stateFailed:
		return record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-failed", now.GetReason())
	}
	return nil
}
