package controller

import (
	"maps"
	"slices"
)

// This file tracks which actions assume that a server is lost. A server that regains its lease
// resumes its frozen guests without writing their records, so the revisions of those records do not
// reveal that such an action is stale (docs/decisions/0081).

// lostServers maps the IDs of lost servers to the revisions of their records.
type lostServers map[string]int64

// assumptions holds the lost servers on which the plan in progress depends.
type assumptions struct {
	// current holds the lost servers for the record that is being planned.
	current lostServers
	// byRecord holds the lost servers for each record that the plan has changed, by record ID.
	byRecord map[string]lostServers
}

func (s *assumptions) add(serverID string, revision int64) {
	if s.current == nil {
		s.current = lostServers{}
	}
	s.current[serverID] = revision
}

// of returns the lost servers on which the plan's next action depends. An action inherits those of
// earlier actions on the same records, because its records may include the earlier changes and
// would commit them even if the earlier actions are rejected.
func (s *assumptions) of(a Action) lostServers {
	if len(s.current) == 0 && len(s.byRecord) == 0 {
		return nil
	}
	all, records := lostServers{}, slices.Concat(a.Put, a.Delete)
	maps.Copy(all, s.current)
	for _, r := range records {
		maps.Copy(all, s.byRecord[idOf(r)])
	}
	if len(all) == 0 {
		return nil
	}
	if s.byRecord == nil {
		s.byRecord = map[string]lostServers{}
	}
	for _, r := range records {
		s.byRecord[idOf(r)] = all
	}
	return all
}
