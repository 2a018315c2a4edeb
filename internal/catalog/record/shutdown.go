package record

import (
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The phases of a cluster shutdown.
const (
	ShutdownStopping = argonv1.ShutdownPhase_SHUTDOWN_PHASE_STOPPING
	ShutdownStopped  = argonv1.ShutdownPhase_SHUTDOWN_PHASE_STOPPED
	ShutdownStarting = argonv1.ShutdownPhase_SHUTDOWN_PHASE_STARTING
)

// ShuttingDown reports whether a cluster shutdown is stopping the workloads or has stopped them.
func ShuttingDown(c *argonv1.Cluster) bool {
	phase := c.GetShutdown().GetPhase()
	return phase == ShutdownStopping || phase == ShutdownStopped
}

// HeldByShutdown reports whether a cluster shutdown currently forbids a machine to run.
func HeldByShutdown(c *argonv1.Cluster, m *catalogv1.Machine) bool {
	s := c.GetShutdown()
	return s != nil && Priority(m) <= PriorityRank(s.GetPriority()) && !AwaitsStopOrder(s, m)
}

// AwaitsStopOrder reports whether a shutdown has reached a machine's priority, but lets the machine
// run until the machines that follow it in its project's start order have stopped.
func AwaitsStopOrder(s *argonv1.ClusterShutdown, m *catalogv1.Machine) bool {
	order := m.GetSpec().GetStartOrder()
	if order == 0 || s.GetPhase() != ShutdownStopping || s.GetPriority() != m.GetSpec().GetPriority() || AtRest(m) {
		return false
	}
	reached, ok := s.GetStartOrders()[m.GetMeta().GetProject()]
	return !ok || order < reached
}

// StartsBefore reports whether a precedes b in the start order of their project. Instances are not
// part of that order.
func StartsBefore(a, b *catalogv1.Machine) bool {
	first, second := a.GetSpec().GetStartOrder(), b.GetSpec().GetStartOrder()
	return first != 0 && (second == 0 || first < second) && !IsInstance(b) && a.GetMeta().GetProject() == b.GetMeta().GetProject()
}

// ServerStopping reports whether the daemon that holds a server's lease has begun a graceful stop.
// The lease is nil if the server has none.
func ServerStopping(s *argonv1.Server, l *argonv1.Lease) bool {
	return l != nil && s.GetStop() != nil && s.GetStop().GetRunId() == l.GetRunId()
}

// defaultStopTimeout is the stop timeout of a machine whose spec has none.
const defaultStopTimeout = time.Minute

// StopTimeout returns how long a machine's guest has to shut down.
func StopTimeout(m *catalogv1.Machine) time.Duration {
	if d := m.GetSpec().GetStopTimeout().AsDuration(); d > 0 {
		return d
	}
	return defaultStopTimeout
}
