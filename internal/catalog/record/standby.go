package record

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
)

// This file describes the standby of a fault-tolerant machine (docs/decisions/0130).

// These are the phases of a standby, in their order.
const (
	StandbyNamed      = catalogv1.StandbyPhase_STANDBY_PHASE_NAMED
	StandbySyncing    = catalogv1.StandbyPhase_STANDBY_PHASE_SYNCING
	StandbyValid      = catalogv1.StandbyPhase_STANDBY_PHASE_VALID
	StandbyAbandoned  = catalogv1.StandbyPhase_STANDBY_PHASE_ABANDONED
	StandbyTakingOver = catalogv1.StandbyPhase_STANDBY_PHASE_TAKING_OVER
)

// stableProtection is the time after which a valid standby ends a series of failures.
const stableProtection = time.Minute

// FaultTolerant reports whether a machine's failover policy is to continue without a reboot.
func FaultTolerant(s *argonv1.MachineSpec) bool {
	return s.GetOnFailure() == argonv1.FailoverPolicy_FAILOVER_POLICY_CONTINUE
}

// StandbyOf returns the standby of a machine's present guest, or nil.
func StandbyOf(m *catalogv1.Machine) *catalogv1.Standby {
	if s := m.GetAssignment().GetStandby(); s.GetEpoch() == m.GetAssignment().GetEpoch() {
		return s
	}
	return nil
}

// StandbyServer returns the ID of the server on which a machine has a standby besides its guest, or "".
func StandbyServer(m *catalogv1.Machine) string {
	if s := StandbyOf(m); s.GetPhase() != StandbyTakingOver {
		return s.GetServerId()
	}
	return ""
}

// StandbyHolds reports whether a machine's primary may neither write to the volumes nor send packets, except with the consent of
// the standby. That begins before the standby is valid, because the write that makes it valid may be in flight.
func StandbyHolds(m *catalogv1.Machine) bool {
	phase := StandbyOf(m).GetPhase()
	return StandbySyncing <= phase && phase <= StandbyAbandoned
}

// TakingOver reports whether a machine's server must continue the guest from its standby.
func TakingOver(m *catalogv1.Machine) bool { return StandbyOf(m).GetPhase() == StandbyTakingOver }

// Unprotect removes a machine's standby, if it has one, and records the reason. Failures in a row delay the next standby.
func Unprotect(m *catalogv1.Machine, reason string, failed bool, now time.Time) {
	s, failures := StandbyOf(m), m.GetAssignment().GetUnprotected().GetFailures()
	if !failed || s.GetPhase() == StandbyValid && now.Sub(s.GetSince().AsTime()) >= stableProtection {
		failures = 0
	}
	if failed {
		failures++
	}
	m.Assignment.Unprotected = &catalogv1.Unprotected{
		Reason: fieldlimit.Truncate(reason), Since: timestamppb.New(now), Failures: failures, ServerId: StandbyServer(m),
	}
	m.Assignment.Standby = nil
}

// UnprotectedEvents returns an event if a change has removed the valid standby of a machine that is meant to keep it.
func UnprotectedEvents(was, is *catalogv1.Machine) []*argonv1.Event {
	if StandbyOf(was).GetPhase() != StandbyValid || !FaultTolerant(is.GetSpec()) || !ToRun(is) {
		return nil
	}
	message := "has no standby: " + is.GetAssignment().GetUnprotected().GetReason()
	return []*argonv1.Event{MachineEvent(is, argonv1.Severity_SEVERITY_WARNING, "machine-unprotected", message)}
}
