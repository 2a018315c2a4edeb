package machine

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file contains the pure functions that decide a machine's next step.

// GuestID returns the ID of the guest that runs a machine in the given epoch.
func GuestID(machineID string, epoch uint64) string {
	return machineID + "-" + strconv.FormatUint(epoch, 10)
}

// MachineOf returns the ID of the machine that a guest runs. It returns its argument unchanged if
// that is not a guest ID.
func MachineOf(guestID string) string {
	if i := strings.LastIndexByte(guestID, '-'); i > 0 {
		return guestID[:i]
	}
	return guestID
}

// ParseGuestID is the inverse of GuestID.
func ParseGuestID(guestID string) (machineID string, epoch uint64, ok bool) {
	i := strings.LastIndexByte(guestID, '-')
	if i <= 0 {
		return "", 0, false
	}
	epoch, err := strconv.ParseUint(guestID[i+1:], 10, 64)
	return guestID[:i], epoch, err == nil
}

// guestSeen is the observed state of a guest on this server.
type guestSeen struct {
	epoch uint64
	// adopted is set once the daemon is connected to the guest's hypervisor. No request can be sent
	// to the guest before that.
	adopted bool
	// exited is set once the process has exited. poweredOff is set if the guest powered itself off.
	// rebooted is also set if it must then be started again.
	exited, poweredOff, rebooted bool
	status                       hypervisor.Status
	// statusSince is when that status was first seen. longPause is set once the guest has not run for briefPause.
	statusSince  time.Time
	longPause    bool
	acceleration hypervisor.Acceleration
	// machineType is the hypervisor's machine type, or empty if it was not reported.
	machineType string
	// trackable is set if the guest can have a standby.
	trackable bool
	stop      stopSeen
	resumedAt time.Time
	// info is the guest agent's latest report, or nil if no agent responds.
	info     *argonv1.GuestInfo
	limits   limitsSeen
	ports    portsSeen
	hardware hardwareSeen
	secrets  secretsSeen
	// phase is the guest's lifecycle phase, as tracked by the current daemon process.
	phase guestPhase
	// suspending is set if the catalog shows that the guest's memory is being saved for a suspend,
	// whether this daemon process or an earlier one began the save.
	suspending bool
}

// stopSeen tracks the progress of stopping a guest.
type stopSeen struct {
	// since is when the stop request was first seen, or zero if there is none.
	since time.Time
	// pressedAt is when the power button was pressed, or zero if it was not. pressedAgain is set
	// after the second press.
	pressedAt    time.Time
	pressedAgain bool
}

// limitsSeen tracks the limits that were applied to a guest.
type limitsSeen struct {
	// The "set" field holds the limits that were last applied. The "unknown" field is true if an
	// earlier daemon process started the guest, in which case the current daemon does not know the
	// guest's limits.
	set     hypervisor.Limits
	unknown bool
	// detail describes the limits that could not be applied.
	detail string
}

// portsSeen tracks a guest's forwarded ports.
type portsSeen struct {
	// The "set" field holds the guest-side ports, sorted. The "unknown" field is true if an earlier
	// daemon process started the guest, in which case the current daemon does not know the guest's
	// ports.
	set     []string
	unknown bool
}

// secretsSeen tracks the secrets that are mounted in a guest as files.
type secretsSeen struct {
	// notified lists the secret versions that the guest has been notified of. The "unknown" field
	// is true if an earlier daemon process started the guest, in which case the current daemon does
	// not know those versions.
	notified string
	unknown  bool
}

// hardwareSeen tracks the reconciliation of a guest's disks and NICs.
type hardwareSeen struct {
	// unplugPending is set if the guest was asked to release a device and has not done so.
	unplugPending bool
	// recheck is set if the guest's devices must be reconciled again. This happens when an unplug
	// is pending, when a device change failed, or when an earlier daemon process started the guest.
	// After a failed change, the "after" field holds the time of the next attempt, and the "detail"
	// field describes the error.
	recheck bool
	after   time.Time
	detail  string
	// unsupported is the last change, if the guest cannot take it without a restart.
	unsupported record.Change
	// sizes holds the disk sizes last announced to the guest, or nil if they are unknown.
	sizes []uint64
	// reported holds the result of the last attempt to announce each disk's size.
	reported []*argonv1.DiskSize
}

// isSaving reports whether the guest's memory is being saved.
func (g *guestSeen) isSaving() bool { return g.suspending || g.phase.is == saving }

// machineSeen is the observed state of a machine on this server.
type machineSeen struct {
	guests []guestSeen
	disks  disksSeen
	// doing describes a slow operation that must finish before the guest starts, or is empty if
	// there is none.
	doing string
	// orderBlocker explains why the start order delays the machine, or is empty if it does not.
	orderBlocker string
	// retryAt and failure are set after a failed start or a crash.
	retryAt time.Time
	failure string
}

// disksSeen summarizes the attachments of a machine's volumes on this server.
type disksSeen struct {
	// ready is set if all attachments are serving I/O.
	ready bool
	// endReason explains why an attachment used by the guest has ended, or is empty if none has.
	endReason string
	// waitReason explains why the volume attachments are not ready. If the machine already has a
	// guest, it explains why the guest's I/O is blocked. It is empty if nothing is waiting.
	waitReason string
	// full is set if a volume is waiting for free disk space.
	full bool
	// held is set if at least one volume is attached.
	held bool
	// sizes holds the recorded volume sizes in bytes.
	sizes []uint64
	// pluggable is set if a volume that is waiting to be hot-plugged is ready.
	pluggable bool
}

// machineStep is the next action for a machine.
type machineStep uint8

const (
	noMachineStep machineStep = iota
	// adopt connects to a guest that was found running.
	adopt
	start
	pressPower
	// pressAgain presses the power button again if the guest has not shut down.
	pressAgain
	kill
	pause
	resume
	// limit applies the recorded limits to a guest.
	limit
	// grow notifies a guest of the sizes of its disks.
	grow
	// reap removes a guest whose process has exited and handles the cause of the exit.
	reap
	// check verifies the checkpoint that a machine resumes from, and rolls the machine's disks back
	// to that checkpoint.
	check
	// restore creates a guest from a checkpoint's memory.
	restore
	// receive creates a guest that waits for an incoming migration, and announceReady records that
	// the guest is waiting.
	receive
	announceReady
	// resumeAfterMigration resumes a guest that a migration left paused.
	resumeAfterMigration
	// forward applies the recorded published ports to a guest.
	forward
	// change applies the recorded disks and NICs to a guest.
	change
	// reloadSecrets notifies a guest that its secrets have changed.
	reloadSecrets
	// takeOver continues a guest from its standby.
	takeOver
)

func (s machineStep) String() string {
	return [...]string{
		"none", "adopt", "start", "press power", "press power again", "kill", "pause", "resume", "limit", "grow", "reap",
		"check", "restore", "receive", "announce", "resume after migration", "forward", "change", "reload secrets", "take over",
	}[s]
}

// nextForMachine returns a machine's next step and the epoch of the guest that it applies to. m is
// nil if the machine is not in the catalog.
func nextForMachine(m *catalogv1.Machine, serverID string, seen machineSeen, allowed bool, now time.Time) (machineStep, uint64) {
	for _, g := range seen.guests {
		if step := nextForGuest(m, serverID, g, seen.disks, allowed, now); step != noMachineStep {
			return step, g.epoch
		}
	}
	if len(seen.guests) > 0 || !allowed || now.Before(seen.retryAt) || !record.ToRunHere(m) {
		return noMachineStep, 0
	}
	switch {
	case reconcile.MigratesTo(m, serverID) && m.GetAssignment().GetMigration().GetPhase() == preparing && seen.disks.ready:
		return receive, m.GetAssignment().GetMigration().GetEpoch()
	case reconcile.AssignedTo(m, serverID) && record.TakingOver(m) && seen.disks.ready:
		return takeOver, m.GetAssignment().GetEpoch()
	case !reconcile.AssignedTo(m, serverID), seen.orderBlocker != "":
		return noMachineStep, 0
	case m.GetRun().GetResume() != nil:
		return nextForResume(m, seen.disks), m.GetAssignment().GetEpoch()
	case seen.disks.ready:
		return start, m.GetAssignment().GetEpoch()
	}
	return noMachineStep, 0
}

// nextForGuest returns the next step for one guest. The order of the cases matters: a guest that
// must not run here is killed before anything else is considered.
func nextForGuest(m *catalogv1.Machine, serverID string, g guestSeen, disks disksSeen, allowed bool, now time.Time) machineStep {
	current := reconcile.AssignedAt(m, serverID, g.epoch)
	awaited := isMigrationTarget(m, serverID, g) && disks.endReason == ""
	switch {
	case g.exited && current && record.ToSuspend(m) && m.GetRun().GetResume() == nil:
		return noMachineStep // The suspend is about to fail. Only then does the exit count as a crash.
	case g.exited:
		return reap
	case !g.adopted:
		return adopt
	case awaited && m.GetAssignment().GetMigration().GetPhase() == preparing && g.status.State == hypervisor.Receiving:
		return announceReady
	case awaited:
		return noMachineStep
	case !current, disks.endReason != "", hasEnded(g), supersededByCheckpoint(m, g):
		return kill
	case g.isSaving() || record.ToSuspend(m) && !inTransit(g):
		return noMachineStep // Wait until the save succeeds or fails.
	case shouldResumeAfterMigration(m, g):
		if !allowed {
			return noMachineStep
		}
		return resumeAfterMigration
	case inTransit(g) && !m.GetRun().GetForceStop(), record.ToSuspend(m):
		return noMachineStep // If the guest should stop, its migration is aborted first.
	}
	if !record.ToRunHere(m) {
		return nextForStop(m, g, now)
	}
	if g.isHalted(now) {
		return kill // The machine is restarted after the kill.
	}
	if step := nextForVCPUs(m, g, disks, allowed, now); step != noMachineStep {
		return step
	}
	if g.limits.unknown || g.limits.set != limitsOf(m) {
		return limit
	}
	if g.ports.unknown || !slices.Equal(g.ports.set, portsOf(m)) {
		return forward
	}
	if m.GetSpec().GetContainer().GetReloadSignal() != "" && (g.secrets.unknown || g.secrets.notified != secretsOf(m)) {
		return reloadSecrets
	}
	if disks.ready && !slices.Equal(g.hardware.sizes, disks.sizes) {
		return grow
	}
	if needsDeviceChange(m, g, disks) && !now.Before(g.hardware.after) {
		return change
	}
	return noMachineStep
}

// hasEnded reports whether a guest will never execute again, although its process still exists.
func hasEnded(g guestSeen) bool {
	return g.status.State == hypervisor.ShutDown || g.status.State == hypervisor.Crashed
}

// nextForVCPUs returns the step that pauses or resumes a guest that should stay on this server.
func nextForVCPUs(m *catalogv1.Machine, g guestSeen, disks disksSeen, allowed bool, now time.Time) machineStep {
	switch waited := now.Sub(g.resumedAt); {
	case neverRan(g) && m.GetSpec().GetCpuset() != "":
		return kill // The interrupted start may not have pinned the guest.
	case m.GetRun().GetPaused():
		if allowed && g.status.State == hypervisor.Running {
			return pause
		}
	case waited < reconcile.FirstPause:
	case leftPaused(m, g) && allowed, pausedByIOError(g) && (!disks.full || waited >= resumeInterval):
		return resume
	}
	return noMachineStep
}

// staysPaused reports whether a guest that is found paused was paused by a user, and not by a
// migration. A migrated guest must be resumed once, because QEMU activates its disks only then.
func staysPaused(m *catalogv1.Machine) bool {
	last := m.GetAssignment().GetLastMigration()
	return m.GetRun().GetPaused() && m.GetAssignment().GetMigration() == nil &&
		(last == nil || last.GetFailure() != "" || last.GetResumed() != nil)
}

// haltTimeout is how long a guest's process may stay halted by a signal such as SIGSTOP before the
// guest is replaced. The timeout starts when the halt is detected. By then, the process has already
// been unresponsive for a second.
const haltTimeout = 2 * time.Second

// isHalted reports whether a guest's process has been stopped by a signal for at least haltTimeout.
// A timeout is needed because there is no way to know whether the process will ever be continued.
func (g *guestSeen) isHalted(now time.Time) bool {
	return g.status.State == hypervisor.Halted && now.Sub(g.statusSince) >= haltTimeout
}

// limitsOf returns the desired limits of a machine's guest.
func limitsOf(m *catalogv1.Machine) hypervisor.Limits {
	s := m.GetSpec().GetLimits()
	percent := s.GetCpuPercent()
	if record.IsSystemContainer(m.GetSpec()) && percent == 0 { // It has no vCPUs that would limit it.
		percent = 100 * record.EffectiveHardware(m).GetCpus()
	}
	return hypervisor.Limits{
		CPUPercent: percent, CPUWeight: s.GetCpuWeight(),
		DiskIOPS: s.GetDiskIops(), DiskBytesPerSecond: s.GetDiskBytesPerSecond(),
	}
}

// needsDeviceChange reports whether a guest's devices need to be reconciled. Devices do not change
// during a migration, because the target guest is created with the same devices as the source
// guest.
func needsDeviceChange(m *catalogv1.Machine, g guestSeen, disks disksSeen) bool {
	if m.GetAssignment().GetMigration() != nil || g.status.State != hypervisor.Running || record.IsContainer(m) {
		// A container is replaced instead.
		return false
	}
	c := record.PendingChange(m)
	if record.StandbyOf(m) != nil && !c.None() && devicesAreFinal(m, g) {
		return false // Each attempt would cost the standby.
	}
	return g.hardware.recheck || disks.pluggable || c.Resize || len(c.Detach)+len(c.AddNICs)+len(c.RemoveNICs) > 0
}

// secretsOf returns the names and versions of the secrets that are mounted in a machine's guest as
// files.
func secretsOf(m *catalogv1.Machine) string {
	var all strings.Builder
	for _, use := range m.GetSpec().GetContainer().GetSecrets() {
		if use.GetVariable() == "" {
			fmt.Fprintf(&all, "%s/%d ", use.GetName(), use.GetVersion())
		}
	}
	return all.String()
}

// portsOf returns the guest-side ports of a machine's published ports, sorted.
func portsOf(m *catalogv1.Machine) []string {
	var ports []string
	for _, p := range m.GetSpec().GetPorts() {
		ports = append(ports, record.FormatPort(p.GetGuestPort(), p.GetUdp()))
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// nextForStop returns the next step for stopping a guest. The first step requests a shutdown
// through the guest agent or the power button. The second presses the power button, because a guest
// agent may accept the request and do nothing. The guest is killed on a forced stop or after the
// stop timeout, even if pressing the button keeps failing. A paused guest is resumed first so that
// it can shut down.
func nextForStop(m *catalogv1.Machine, g guestSeen, now time.Time) machineStep {
	gracePeriod := record.StopTimeout(m)
	switch {
	case m.GetRun().GetForceStop(), neverRan(g):
		return kill
	case !g.stop.since.IsZero() && now.Sub(g.stop.since) >= gracePeriod:
		return kill
	case leftPaused(m, g):
		if now.Sub(g.resumedAt) >= reconcile.FirstPause {
			return resume
		}
	case g.stop.pressedAt.IsZero():
		return pressPower
	case !g.stop.pressedAgain && now.Sub(g.stop.pressedAt) >= gracePeriod/2:
		return pressAgain
	}
	return noMachineStep
}

// noteStop records when a stop was first requested. The stop timeout starts again for as long as the
// server has no lease (leased is false), because a frozen guest cannot shut down.
//
// A stop request can be withdrawn after the power button was pressed. If the guest is then still
// running when the stop timeout expires, noteStop forgets the button press. A later poweroff
// therefore counts as initiated by the guest.
func (g *guestSeen) noteStop(m *catalogv1.Machine, leased bool, now time.Time) {
	stops := stopRequested(m, *g)
	switch {
	case stops && (g.stop.since.IsZero() || !leased):
		g.stop.since = now
	case !stops:
		g.stop.since = time.Time{}
	}
	if record.ToRunHere(m) && !g.stop.pressedAt.IsZero() && now.Sub(g.stop.pressedAt) >= record.StopTimeout(m) {
		g.stop.pressedAt, g.stop.pressedAgain = time.Time{}, false
	}
}

// pausedByIOError reports whether a guest was paused by an I/O error because its disk was full.
func pausedByIOError(g guestSeen) bool {
	return g.status.Reason == hypervisor.ByDisk
}

// neverRan reports whether a new guest was never unpaused, because the job that created it was
// interrupted.
func neverRan(g guestSeen) bool {
	return g.status.Reason == hypervisor.NotStarted
}

// stopRequested reports whether a running guest should be shut down with its power button.
func stopRequested(m *catalogv1.Machine, g guestSeen) bool {
	w := record.DesiredHere(m)
	return m != nil && w != argonv1.DesiredState_DESIRED_STATE_RUNNING &&
		w != argonv1.DesiredState_DESIRED_STATE_SUSPENDED && g.adopted && !g.isSaving() && !inTransit(g)
}
