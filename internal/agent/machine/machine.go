package machine

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file decides what to do next with a machine: functions without effects.

// GuestID names the guest that runs a machine for one epoch.
func GuestID(machineID string, epoch uint64) string {
	return machineID + "-" + strconv.FormatUint(epoch, 10)
}

// MachineOf is the machine that a guest runs; an id that is no guest's is returned as it
// is.
func MachineOf(guestID string) string {
	if i := strings.LastIndexByte(guestID, '-'); i > 0 {
		return guestID[:i]
	}
	return guestID
}

// parseGuestID is the reverse of GuestID.
func parseGuestID(guestID string) (machineID string, epoch uint64, ok bool) {
	i := strings.LastIndexByte(guestID, '-')
	if i <= 0 {
		return "", 0, false
	}
	epoch, err := strconv.ParseUint(guestID[i+1:], 10, 64)
	return guestID[:i], epoch, err == nil
}

// guestSeen is what is known of a guest on this server.
type guestSeen struct {
	epoch uint64
	// adopted: its hypervisor answers to us. Nothing can be asked of it before.
	adopted bool
	// exited: its process is gone; poweredOff: by its own will.
	exited, poweredOff bool
	status             hypervisor.Status
	// haltedAt is when its process was first seen halted; zero if it is not.
	haltedAt     time.Time
	acceleration hypervisor.Acceleration
	// machineType is the hypervisor's name of its kind; empty if it did not say.
	machineType string
	stop        stopSeen
	resumedAt   time.Time
	// info is what its agent says; nil if none answers.
	info     *argonv1.GuestInfo
	limits   limitsSeen
	ports    portsSeen
	hardware hardwareSeen
	secrets  secretsSeen
	// phase is what this run of the daemon does with it.
	phase guestPhase
	// suspending: by the record its memory is being saved to suspend it, by whichever
	// run.
	suspending bool
}

// stopSeen is how far a guest is with its stop.
type stopSeen struct {
	// since is when it was first seen that it is to stop; zero if it is not.
	since time.Time
	// pressedAt is when its power button was pressed; zero if not. pressedAgain: once
	// more.
	pressedAt    time.Time
	pressedAgain bool
}

// limitsSeen are a guest's limits.
type limitsSeen struct {
	// set are those that it was last given; unknown: it was found running.
	set     hypervisor.Limits
	unknown bool
	// detail says what of them can't be.
	detail string
}

// portsSeen are a guest's ports that are forwarded to.
type portsSeen struct {
	// set are those of the guest, in order; unknown: it was found running.
	set     []string
	unknown bool
}

// secretsSeen are the secrets that a guest finds in files.
type secretsSeen struct {
	// told are those that it has; unknown: it was found running.
	told    string
	unknown bool
}

// hardwareSeen is how far a guest's disks and network cards are as they should be.
type hardwareSeen struct {
	// clings: it was asked to let go of a device, and has not.
	clings bool
	// asked: its devices are to be looked after again, because of that or another
	// failure, or as it was found running. after is when, after a failure; detail says of
	// what kind.
	asked  bool
	after  time.Time
	detail string
	// sizes are those of its disks that it was told of last; nil: that is not known.
	sizes []uint64
	// reported holds the result of the last attempt to announce each disk's size.
	reported []*argonv1.DiskSize
}

// isSaved reports whether a guest's memory is being saved.
func (g *guestSeen) isSaved() bool { return g.suspending || g.phase.is == saving }

// machineSeen is what is known here of a machine.
type machineSeen struct {
	guests []guestSeen
	disks  disksSeen
	// doing says what is done that takes long before there is a guest; empty if
	// nothing is.
	doing string
	// retryAt and failure are set after a failed start or a crash.
	retryAt time.Time
	failure string
}

// disksSeen sums up the attachments of a machine's volumes on this server.
type disksSeen struct {
	// ready: all of them serve.
	ready bool
	// over says why one that the guest uses is over; empty if none is.
	over string
	// waits says what keeps them from being ready, or, with a guest, what
	// keeps a request waiting; empty if nothing does.
	waits string
	// full: the wait is for room on a disk.
	full bool
	// held: at least one is attached.
	held bool
	// sizes are those that the record says, in bytes.
	sizes []uint64
	// spare: one serves that the guest is to be given.
	spare bool
}

// machineStep is what to do next with a machine.
type machineStep uint8

const (
	rest machineStep = iota
	// adopt takes up a guest that was found running.
	adopt
	start
	pressPower
	// pressAgain presses the power button of one that did not go.
	pressAgain
	kill
	resume
	// limit gives a guest the limits that its record says.
	limit
	// grow tells a guest of the sizes of its disks.
	grow
	// reap forgets a guest whose process is gone, and what follows from the
	// way it went.
	reap
	// check looks whether the checkpoint that a machine is to go on from is
	// whole, and has its disks made what they were.
	check
	// restore makes a guest of a checkpoint's memory.
	restore
	// receive makes a guest that waits for the state of the one on another
	// server, announceIt says that it does.
	receive
	announceIt
	// goOn makes a guest run that a migration left standing.
	goOn
	// forward gives a guest the ports that its record says.
	forward
	// change gives a guest the disks and network cards that its record says.
	change
	// inform has a guest hear of other secrets.
	inform
)

func (s machineStep) String() string {
	return [...]string{"rest", "adopt", "start", "press power", "press power again", "kill", "resume", "limit", "grow", "reap", "check", "restore", "receive", "announce", "go on", "forward", "change", "inform"}[s]
}

// nextForMachine names a machine's next step, and the epoch of the guest
// it is about. m is nil when the catalog does not know the machine.
func nextForMachine(m *argonv1.Machine, serverID string, seen machineSeen, allowed bool, now time.Time) (machineStep, uint64) {
	for _, g := range seen.guests {
		if step := nextForGuest(m, serverID, g, seen.disks, allowed, now); step != rest {
			return step, g.epoch
		}
	}
	if len(seen.guests) > 0 || !allowed || now.Before(seen.retryAt) || !record.ToRunHere(m) {
		return rest, 0
	}
	switch {
	case reconcile.MigratesTo(m, serverID) && m.GetAssignment().GetMigration().GetPhase() == preparing && seen.disks.ready:
		return receive, m.GetAssignment().GetMigration().GetEpoch()
	case !reconcile.AssignedTo(m, serverID):
		return rest, 0
	case m.GetRun().GetResume() != nil:
		return nextForSleeper(m, seen.disks), m.GetAssignment().GetEpoch()
	case seen.disks.ready:
		return start, m.GetAssignment().GetEpoch()
	}
	return rest, 0
}

// nextForGuest decides about one guest. The order matters: whoever must not
// run here is killed before anything else is asked.
func nextForGuest(m *argonv1.Machine, serverID string, g guestSeen, disks disksSeen, allowed bool, now time.Time) machineStep {
	current := reconcile.AssignedTo(m, serverID) && m.GetAssignment().GetEpoch() == g.epoch
	awaited := expected(m, serverID, g) && disks.over == ""
	switch {
	case g.exited:
		return reap
	case !g.adopted:
		return adopt
	case awaited && m.GetAssignment().GetMigration().GetPhase() == preparing && g.status.State == hypervisor.Receiving:
		return announceIt
	case awaited:
		return rest
	case !current, disks.over != "", g.status.State == hypervisor.ShutDown, superseded(m, g):
		return kill
	case g.isSaved() || record.ToSuspend(m) && !inTransit(g):
		return rest // until its memory is saved, or can't be
	case goesOn(m, g):
		if !allowed {
			return rest
		}
		return goOn
	case inTransit(g) && !m.GetRun().GetForceStop(), record.ToSuspend(m):
		return rest // its migration is given up first, if it is to stop
	}
	if !record.ToRunHere(m) {
		return nextForStop(m, g, now)
	}
	if g.isHalted(now) {
		return kill // to start it again
	}
	if leftStanding(m, g) && allowed && now.Sub(g.resumedAt) >= reconcile.FirstPause {
		return resume
	}
	if standsStill(g) && (!disks.full || now.Sub(g.resumedAt) >= resumeEvery) && now.Sub(g.resumedAt) >= reconcile.FirstPause {
		return resume
	}
	if g.limits.unknown || g.limits.set != limitsOf(m) {
		return limit
	}
	if g.ports.unknown || !slices.Equal(g.ports.set, portsOf(m)) {
		return forward
	}
	if m.GetSpec().GetContainer().GetReloadSignal() != "" && (g.secrets.unknown || g.secrets.told != secretsOf(m)) {
		return inform
	}
	if disks.ready && !slices.Equal(g.hardware.sizes, disks.sizes) {
		return grow
	}
	if changes(m, g, disks) && !now.Before(g.hardware.after) {
		return change
	}
	return rest
}

// haltedFor is how long a guest's process may be seen halted before another takes
// its place. It was silent for a second by then.
const haltedFor = 2 * time.Second

// isHalted reports whether a guest has been halted for too long. Nobody can tell
// from outside whether it would ever go on.
func (g *guestSeen) isHalted(now time.Time) bool {
	return !g.haltedAt.IsZero() && now.Sub(g.haltedAt) >= haltedFor
}

// limitsOf are the limits that a machine's guest should have.
func limitsOf(m *argonv1.Machine) hypervisor.Limits {
	s := m.GetSpec().GetLimits()
	return hypervisor.Limits{
		CPUPercent: s.GetCpuPercent(), CPUWeight: s.GetCpuWeight(),
		DiskIOPS: s.GetDiskIops(), DiskBytesPerSecond: s.GetDiskBytesPerSecond(),
	}
}

// changes reports whether there is something to do about a guest's devices. What
// another one is being made after stays as it is.
func changes(m *argonv1.Machine, g guestSeen, disks disksSeen) bool {
	if m.GetAssignment().GetMigration() != nil || g.status.State != hypervisor.Running || record.IsContainer(m) { // that is replaced
		return false
	}
	c := record.Changing(m)
	return g.hardware.asked || disks.spare || c.Resize || len(c.Detach)+len(c.AddNICs)+len(c.RemoveNICs) > 0
}

// secretsOf are the secrets that a machine's guest finds in files, with their versions.
func secretsOf(m *argonv1.Machine) string {
	var all strings.Builder
	for _, use := range m.GetSpec().GetContainer().GetSecrets() {
		if use.GetVariable() == "" {
			fmt.Fprintf(&all, "%s/%d ", use.GetName(), use.GetVersion())
		}
	}
	return all.String()
}

// portsOf are the ports of a machine's guest that something is published from, in
// order.
func portsOf(m *argonv1.Machine) []string {
	var ports []string
	for _, p := range m.GetSpec().GetPorts() {
		ports = append(ports, record.PortWord(p.GetGuestPort(), p.GetUdp()))
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// nextForStop ends a guest: by its agent or its power button, by the button once
// more, as an agent may say yes and do nothing, and by force when told to or when
// it takes too long, whatever its hypervisor makes of the button. One that stands
// still can't obey: it goes on first.
func nextForStop(m *argonv1.Machine, g guestSeen, now time.Time) machineStep {
	most := stopTimeout(m)
	switch {
	case m.GetRun().GetForceStop(), neverRan(g):
		return kill
	case !g.stop.since.IsZero() && now.Sub(g.stop.since) >= most:
		return kill
	case leftStanding(m, g):
		if now.Sub(g.resumedAt) >= reconcile.FirstPause {
			return resume
		}
	case g.stop.pressedAt.IsZero():
		return pressPower
	case !g.stop.pressedAgain && now.Sub(g.stop.pressedAt) >= most/2:
		return pressAgain
	}
	return rest
}

// stopTimeout is how long a machine's guest has to shut down.
func stopTimeout(m *argonv1.Machine) time.Duration {
	if d := m.GetSpec().GetStopTimeout().AsDuration(); d > 0 {
		return d
	}
	return defaultStopTimeout
}

// noteStop notes since when a guest is to stop. One that is to run again after all,
// and has not obeyed in the time that it had, runs on: what it does later is its own
// will.
func (g *guestSeen) noteStop(m *argonv1.Machine, now time.Time) {
	stops := toldToStop(m, *g)
	switch {
	case stops && g.stop.since.IsZero():
		g.stop.since = now
	case !stops:
		g.stop.since = time.Time{}
	}
	if record.ToRunHere(m) && !g.stop.pressedAt.IsZero() && now.Sub(g.stop.pressedAt) >= stopTimeout(m) {
		g.stop.pressedAt, g.stop.pressedAgain = time.Time{}, false
	}
}

// standsStill reports whether a guest was stopped by an I/O error: its disk was
// full.
func standsStill(g guestSeen) bool {
	return g.status.Reason == hypervisor.ByDisk
}

// neverRan reports whether nobody has told a new guest to go on: whoever started it
// is gone.
func neverRan(g guestSeen) bool {
	return g.status.Reason == hypervisor.NotStarted
}

// toldToStop reports whether a guest that runs is to obey its power button.
func toldToStop(m *argonv1.Machine, g guestSeen) bool {
	w := record.WantedHere(m)
	return m != nil && w != argonv1.DesiredState_DESIRED_STATE_RUNNING && w != argonv1.DesiredState_DESIRED_STATE_SUSPENDED && g.adopted && !g.isSaved() && !inTransit(g)
}
