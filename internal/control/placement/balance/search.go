package balance

import (
	"cmp"
	"math"
	"slices"

	"github.com/argon-cluster/argon/internal/control/placement"
)

// This file says in which order moves are looked for, and for how long.

// Effort is counted and not timed, so that the same records give the same moves. To compare one
// server in a choice of one is 1.
const (
	// thingEffort is that of a first look at a machine, a replica or an image.
	thingEffort = 100
	// betterEffort is spent on a better move off a server that has one.
	betterEffort = 10_000
	// stepEffort is that of a step of a Search, for which a failover may have to wait, and
	// previewEffort that of an answer to an operator.
	stepEffort    = 400_000
	previewEffort = 50 * stepEffort
)

// Search goes through all servers, the fullest first, in steps that take about as long in a cluster of
// any size. The zero value is ready.
type Search struct {
	// exhausted are the servers that nothing was found for.
	exhausted map[string]bool
	// at is the server that the last step ended in, after it had tried so many of its chances.
	at    string
	tried int
	// stirred: something has moved since it began, so that what it passed over may be worth it now.
	stirred bool
}

// Step is Find for as far as one step gets. even: it has been through all servers, and nothing was
// to move or on its way in that time.
func (s *Search) Step(l *placement.Ledger, o Options) (moves []Move, even bool) {
	b := newBalance(l, o)
	moves, through := b.search(s, stepEffort)
	s.stirred = s.stirred || len(b.traffic.servers)+len(o.Resting) > 0
	even = through && !s.stirred
	if through {
		*s = Search{}
	}
	return moves, even
}

// chance is something that might be better elsewhere, and how to find out.
type chance struct {
	hope float64
	try  func() (Move, bool)
}

// search takes the best move off the fullest server that has one, again and again. through: no server
// is left.
func (b *balance) search(s *Search, effort int) (moves []Move, through bool) {
	if s.exhausted == nil {
		s.exhausted = map[string]bool{}
	}
	passed := make([]bool, len(b.loads))
	for id := range s.exhausted {
		if i, known := b.place[id]; known {
			passed[i] = true
		}
	}
	fullness := b.fullness()
	for len(moves) < b.Most && b.spent < effort {
		i := fullest(fullness, passed)
		if i < 0 {
			return moves, true
		}
		from := b.loads[i].Server.GetMeta().GetId()
		switch m, found := b.best(s, from, effort); {
		case found:
			b.carry(m)
			moves = append(moves, m)
			passed[b.place[m.To]] = false // other things may be worth it now
			delete(s.exhausted, m.To)
			fullness = b.fullness()
		case s.at == "":
			passed[i] = true
			if len(b.barredFor(from)) == 0 { // else it may be for a limit only
				s.exhausted[from] = true
			}
		}
	}
	return moves, false
}

// best is the best move off a server. If the effort is spent before there is one, the search notes
// where to go on.
func (b *balance) best(s *Search, from string, effort int) (best Move, found bool) {
	b.spent += thingEffort
	chances := b.machines(from)
	if b.Replicas {
		chances = slices.Concat(chances, b.replicas(from), b.images(from))
	}
	chances = slices.DeleteFunc(chances, func(c chance) bool { return c.hope < Least })
	slices.SortStableFunc(chances, func(x, y chance) int { return cmp.Compare(y.hope, x.hope) })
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

// fullness is by how much each server is fuller than the emptiest, in what it is most; less than 0 if
// nothing is to leave it. It finds the lowest shares, too.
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

// fullest is the place of that server; -1 if none is left.
func fullest(fullness []float64, passed []bool) int {
	place, most := -1, -1.0
	for i, x := range fullness {
		if x > most && !passed[i] {
			place, most = i, x
		}
	}
	return place
}
