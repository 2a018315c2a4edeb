package balance

import (
	"cmp"
	"math"
	"slices"

	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file defines the order and the budget of the search for moves.

// The search budget is measured in units of work rather than in time, so that the same records
// always produce the same moves. One unit is the cost of comparing one server during placement.
const (
	// objectEffort is the cost of the initial evaluation of a machine, replica or image.
	objectEffort = 100
	// betterEffort is the budget for finding a better move off a server once a first move has been
	// found.
	betterEffort = 10_000
	// stepEffort is the work budget of one Search step, which is limited because a running step can
	// delay a failover. previewEffort is the work budget of a preview for an operator.
	stepEffort    = 400_000
	previewEffort = 50 * stepEffort
)

// Search visits all servers, fullest first, in steps whose duration is roughly independent of the
// cluster size. The zero value is ready to use.
type Search struct {
	// exhausted is the set of servers for which no move was found.
	exhausted map[string]bool
	// The at field is the server at which the last step ended. The tried field is the number of
	// that server's candidate moves that were already evaluated.
	at    string
	tried int
	// changed is set if anything has moved since the search began. Moves that the search skipped
	// earlier may then have become worthwhile.
	changed bool
}

// Step is like Find, but stops when the work budget of one step is spent. The boolean result
// reports whether the cluster is balanced: the search has visited all servers, and no move was
// found or in progress during that pass.
func (s *Search) Step(l *placement.Ledger, o Options) (moves []Move, even bool) {
	b := newBalance(l, o)
	moves, through := b.search(s, stepEffort)
	s.changed = s.changed || len(b.traffic.servers)+len(o.Throttled) > 0
	even = through && !s.changed
	if through {
		*s = Search{}
	}
	return moves, even
}

// moveCandidate is a machine, replica or image copy that might be better placed elsewhere. Its
// estimate field is an upper bound on the gain from moving it, and its try function finds the
// actual move.
type moveCandidate struct {
	estimate float64
	try      func() (Move, bool)
}

// search repeatedly takes the best move from the fullest server that has a possible move. The
// boolean result reports whether all servers have been visited.
func (b *balance) search(s *Search, effort int) (moves []Move, through bool) {
	if s.exhausted == nil {
		s.exhausted = map[string]bool{}
	}
	passed := make([]bool, len(b.loads))
	for id := range s.exhausted {
		if i, known := b.indexByID[id]; known {
			passed[i] = true
		}
	}
	fullness := b.fullness()
	for len(moves) < b.MaxMoves && b.spent < effort {
		i := fullest(fullness, passed)
		if i < 0 {
			return moves, true
		}
		from := b.loads[i].Server.GetMeta().GetId()
		switch m, found := b.best(s, from, effort); {
		case found:
			m.Effect = b.effectOf(m)
			b.applyMove(m)
			moves = append(moves, m)
			passed[b.indexByID[m.To]] = false // moves off the target may now be worthwhile
			delete(s.exhausted, m.To)
			fullness = b.fullness()
		case s.at == "":
			passed[i] = true
			if len(b.blockedTargets(from)) == 0 {
				// Mark the server as exhausted only if no limit blocked a target, since a limit may have
				// been the only obstacle.
				s.exhausted[from] = true
			}
		}
	}
	return moves, false
}

// best returns the best move off a server. If the budget runs out before a move is found, it
// records in s where to resume.
func (b *balance) best(s *Search, from string, effort int) (best Move, found bool) {
	b.spent += objectEffort
	chances := b.machines(from)
	if b.Replicas {
		chances = slices.Concat(chances, b.replicas(from), b.images(from))
	}
	chances = slices.DeleteFunc(chances, func(c moveCandidate) bool { return c.estimate < MinWorth })
	slices.SortStableFunc(chances, func(x, y moveCandidate) int { return cmp.Compare(y.estimate, x.estimate) })
	if s.at != from {
		s.tried = 0
	}
	s.at = ""
	for s.tried < len(chances) {
		if m, ok := chances[s.tried].try(); ok && (!found || m.better(best)) {
			best, found, effort = m, true, min(effort, b.spent+betterEffort)
		}
		if s.tried++; b.spent >= effort {
			if !found {
				s.at = from
			}
			break
		}
	}
	return best, found
}

// fullness returns, for each server, how far its utilization exceeds that of the emptiest server.
// It uses the resource with the largest difference. The value is negative for a server from which
// nothing is allowed to move. fullness also updates b.lowest.
func (b *balance) fullness() []float64 {
	b.spent += len(b.loads)
	fullness := make([]float64, len(b.loads))
	for _, i := range b.fullServers() {
		fullness[i] = -1
	}
	for k := range kinds {
		b.lowest[k] = math.MaxUint16
	}
	for i := range b.loads {
		l := &b.loads[i]
		if !l.Runs && !l.Keeps {
			fullness[i] = -1
		}
		for k, x := range sharesOf(l) {
			if x < b.lowest[k] && fullness[i] == 0 && (k < disk && l.Runs || k >= disk && l.Keeps) {
				b.lowest[k] = x
			}
		}
	}
	for i := range b.loads {
		for k, x := range sharesOf(&b.loads[i]) {
			if more := x - b.lowest[k]; fullness[i] >= 0 && more > fullness[i] {
				fullness[i] = more
			}
		}
	}
	return fullness
}

// fullest returns the index of the fullest server that is not marked in passed, or -1 if none
// remains.
func fullest(fullness []float64, passed []bool) int {
	place, most := -1, -1.0
	for i, x := range fullness {
		if x > most && !passed[i] {
			place, most = i, x
		}
	}
	return place
}
