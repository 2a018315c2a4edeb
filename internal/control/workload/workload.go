// Package workload has the life of what is assigned to servers, whatever it is: it is
// placed, starts, is lost with its server, leaves one that is drained, moves, and rests.
//
// What lives here: plain functions on assignments, and on what is known of their servers.
// What must not: what a workload is (machines, below this package), which server has room
// for it (placement), I/O, clocks.
package workload

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Wanted is what is wanted of a workload, as far as that concerns its place.
type Wanted uint8

const (
	// Unknown: it stays as it is.
	Unknown Wanted = iota
	// ToRest: it needs no server.
	ToRest
	ToRun
	// ToRemove: its record goes once nothing of it runs.
	ToRemove
)

// Workload is what its next step depends on, and Server what is known of the server that
// it is assigned to.
type (
	Workload struct {
		Wanted     Wanted
		Assignment *argonv1.Assignment
		// AtRest: it has no server, or that says that nothing of it runs. Arrived: it has
		// got as far as it can there.
		AtRest, Arrived bool
	}
	Server struct {
		// Lost: nothing runs there any more, whatever was said last.
		Lost bool
		// Drained: it is to be emptied.
		Drained bool
	}
)

// Step is what is to be done next about a workload's place.
type Step uint8

const (
	Stay Step = iota
	// Place: it needs a server, and may have any.
	Place
	// Move: it has stopped so as to start on another server, if one has room for it.
	Move
	// EndMove: it has arrived there, and the order to move is carried out.
	EndMove
	// Leave: it runs on a server that is drained, and is to be told to leave.
	Leave
	// Release: it rests, and its server may have back what it took there.
	Release
	// Remove: nothing of it runs, and its record can go.
	Remove
)

func (s Step) String() string {
	return [...]string{"stay", "place", "move", "end move", "leave", "release", "remove"}[s]
}

// Next says what is to be done next about a workload's place.
func Next(w Workload, on Server) Step {
	a := w.Assignment
	placed, rests := a.GetServerId() != "", w.AtRest || on.Lost
	switch {
	case w.Wanted == ToRemove && rests:
		return Remove
	case w.Wanted == ToRest && rests:
		return Release
	case w.Wanted != ToRun:
		return Stay // until it has stopped
	case !placed, on.Lost, record.Restarting(a) && rests:
		return Place
	case record.Leaving(a) && rests:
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
