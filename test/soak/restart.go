package soak

import (
	"slices"
	"time"
)

// Restart is an observed loss of a workload's memory.
type Restart struct {
	// Started and Before are the first and the last time at which the old run was seen. After is the
	// first time at which the new run was seen.
	Started, Before, After time.Time
	// Servers lists the servers that held the old run's memory. There are two during a live
	// migration.
	Servers []string
}

// Incident is something that happened to a server at some point in an interval.
type Incident struct {
	Server     string
	Began, End time.Time
}

// Justified reports whether the workload was allowed to lose its memory: one of its servers was
// killed, or it was placed on another server.
func (r Restart) Justified(kills, placements []Incident) bool {
	since := func(i Incident, from time.Time) bool { return !i.End.Before(from) && !i.Began.After(r.After) }
	killed := func(i Incident) bool { return since(i, r.Before) && slices.Contains(r.Servers, i.Server) }
	// The old run may continue after the placement, until its replicas' promises expire.
	takenOver := func(i Incident) bool {
		return since(i, r.Started) && slices.ContainsFunc(r.Servers, func(s string) bool { return s != i.Server })
	}
	return slices.ContainsFunc(kills, killed) || slices.ContainsFunc(placements, takenOver)
}
