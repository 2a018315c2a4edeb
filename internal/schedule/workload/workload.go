// Package workload implements the lifecycle shared by everything that is assigned to servers:
// placement, failover, drain, moves and stopping.
//
// It also derives what a workload requires of a server, and the checkpoints from which it can resume. It contains pure
// functions of catalog records, and uses no I/O or clocks. The instances of apps are planned in package appplan, and
// capacity decisions are in package placement.
package workload

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// ShutdownReason is the status reason of a workload that a cluster shutdown keeps stopped.
const ShutdownReason = "cluster shutdown"

// Desired is the part of a workload's desired state that affects its placement.
type Desired uint8

const (
	// Unknown leaves the workload as it is.
	Unknown Desired = iota
	// ToStop means that the workload needs no server.
	ToStop
	ToRun
	// ToRemove means that the workload's record is deleted once it has stopped.
	ToRemove
)

// Workload holds the inputs that determine a workload's next step. Server holds the state of the
// server to which it is assigned.
type (
	Workload struct {
		Desired    Desired
		Assignment *catalogv1.Assignment
		// Stopped is true if the workload has no server, or if its server reports that the workload
		// is not running. Arrived is true if the workload has finished starting on its assigned
		// server, or if that start is stuck.
		Stopped, Arrived bool
	}
	Server struct {
		// Lost means that nothing runs on the server any more, regardless of its last report.
		Lost bool
		// Drained means that workloads must leave the server.
		Drained bool
	}
)

// Step is the next placement action for a workload.
type Step uint8

const (
	Stay Step = iota
	// Schedule assigns the workload to any suitable server.
	Schedule
	// Move assigns a workload to another server, if one has capacity. It applies to a workload that
	// was stopped in order to be moved.
	Move
	// EndMove clears the move request of a workload that has arrived on its new server.
	EndMove
	// Leave requests that a workload leave its drained server.
	Leave
	// Release frees the capacity that a stopped workload still holds on its server.
	Release
	// Remove deletes the record of a workload that has stopped.
	Remove
)

func (s Step) String() string {
	return [...]string{"stay", "schedule", "move", "end move", "leave", "release", "remove"}[s]
}

// Next returns the next placement action for a workload.
func Next(w Workload, on Server) Step {
	a := w.Assignment
	placed, stopped := a.GetServerId() != "", w.Stopped || on.Lost
	switch {
	case w.Desired == ToRemove && stopped:
		return Remove
	case w.Desired == ToStop && stopped:
		return Release
	case w.Desired != ToRun:
		return Stay // Wait until it has stopped.
	case !placed, on.Lost, record.Restarting(a) && stopped:
		return Schedule
	case record.Leaving(a) && stopped:
		return Move
	case record.Leaving(a):
		return Stay
	case a.GetMove() != nil && w.Arrived:
		return EndMove
	case on.Drained && a.GetMove() == nil && a.GetMigration() == nil:
		return Leave
	}
	return Stay
}

// Publishes reports whether a spec publishes the cluster port and protocol of p.
func Publishes(s *argonv1.MachineSpec, p *argonv1.PublishedPort) bool {
	return slices.ContainsFunc(s.GetPorts(), func(own *argonv1.PublishedPort) bool {
		return own.GetClusterPort() == p.GetClusterPort() && own.GetUdp() == p.GetUdp()
	})
}
