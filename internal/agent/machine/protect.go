package machine

import (
	"reflect"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file contains the pure decisions of a fault-tolerant machine's primary (docs/decisions/0130).

// protectStep is the primary's next action for a standby.
type protectStep uint8

const (
	noProtectStep protectStep = iota
	// stream takes checkpoints until the machine's record no longer names the standby.
	stream
	// validate records that the standby can take over, and the added latency.
	validate
	// yieldToStandby asks the controller to let the standby take over.
	yieldToStandby
	// removeStandby lets the guest continue alone. removeFailedStandby also delays the next standby.
	removeStandby
	removeFailedStandby
)

func (s protectStep) String() string {
	return [...]string{"none", "stream", "validate", "yield", "remove", "remove failed"}[s]
}

// protectionSeen is the state of a machine's protection as observed on its primary.
type protectionSeen struct {
	// guest is the machine's current guest, or nil if its process does not exist.
	guest *guestSeen
	// next is the machine's next step, apart from its protection.
	next       machineStep
	disksReady bool
	// begun is set if this daemon has begun to stream to the standby, and protected once the standby has a complete checkpoint.
	begun, protected bool
	// failure is the reason why the stream has ended, or empty.
	failure string
	latency time.Duration
	// reported is the time since the latency was last recorded.
	reported time.Duration
}

// nextForProtection returns the primary's next step and, for a removal, the reason.
func nextForProtection(m *catalogv1.Machine, serverID string, seen protectionSeen, allowed bool) (step protectStep, why string) {
	standby, g := record.StandbyOf(m), seen.guest
	stops := !record.ToRunHere(m) || g != nil && hasEnded(*g)
	switch phase := standby.GetPhase(); {
	case standby == nil || !reconcile.AssignedTo(m, serverID) || phase == record.StandbyAbandoned:
	case phase == record.StandbyTakingOver && g != nil:
		return removeStandby, "its standby has just taken over"
	case phase == record.StandbyTakingOver:
	case stops && phase == record.StandbyNamed:
		// The controller may not know of the stop, and would name the next standby at once.
	case stops:
		return removeStandby, "it is not running"
	case g == nil && phase == record.StandbyValid:
		return yieldToStandby, ""
	case g == nil:
		return removeFailedStandby, "its guest has exited"
	case seen.next == kill:
		// The standby takes over once the process is gone.
	case seen.failure != "":
		return removeFailedStandby, seen.failure
	case !seen.begun && phase != record.StandbyNamed:
		return removeStandby, "the daemon of its server has restarted"
	case seen.begun && (seen.next == grow || seen.next == change || !devicesAreFinal(m, *g)):
		return removeStandby, "its devices are changing"
	case !seen.begun && allowed && seen.disksReady && seen.next == noMachineStep && isSteady(*g) && devicesAreFinal(m, *g):
		return stream, ""
	case seen.protected && (phase == record.StandbySyncing || latencyIsOutdated(standby, seen)):
		return validate, ""
	}
	return noProtectStep, ""
}

func isSteady(g guestSeen) bool {
	return g.adopted && g.phase.is == steady && g.status.State == hypervisor.Running
}

// devicesAreFinal reports whether a guest keeps its devices until its next start, unless the machine's spec changes.
func devicesAreFinal(m *catalogv1.Machine, g guestSeen) bool {
	c := record.PendingChange(m)
	return !g.hardware.unplugPending && (c.None() || reflect.DeepEqual(c, g.hardware.unsupported))
}

// latencyIsOutdated limits the writes that keep the recorded latency roughly right.
func latencyIsOutdated(standby *catalogv1.Standby, seen protectionSeen) bool {
	const interval, tolerance = 10 * time.Second, 0.25
	recorded := standby.GetLatency().AsDuration()
	return seen.reported >= interval && float64((seen.latency-recorded).Abs()) > tolerance*float64(recorded)
}

// waitsForStandby reports whether a step must wait until the machine's record names no standby that could take over, and until the
// stream has ended. A new guest would write to the volumes without the standby's knowledge.
func waitsForStandby(m *catalogv1.Machine, serverID string, step machineStep, streaming bool) bool {
	switch step {
	case start, check, restore, receive, takeOver, reap, grow, change:
		return streaming || reconcile.AssignedTo(m, serverID) && record.StandbyHolds(m)
	}
	return false
}
