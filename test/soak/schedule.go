package soak

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Fault is a kind of failure to inject.
type Fault string

// These are the kinds of fault. All except Daemon last for a period of time.
const (
	Kill     Fault = "kill"              // kill all processes of a server at once
	Daemon   Fault = "kill daemon"       // kill only the daemon; the supervisor restarts it
	Pause    Fault = "pause"             // pause a server, then resume it
	Cut      Fault = "cut"               // isolate a server in both directions
	Part     Fault = "part"              // partition two servers from each other
	Mute     Fault = "mute"              // drop traffic from one server to another
	Full     Fault = "fill disk"         // fill a server's disk
	Power    Fault = "cut power"         // cut a server's power, losing unsynced writes
	Quorum   Fault = "kill majority"     // kill three of five servers
	PowerAll Fault = "cut all power"     // cut the power of all servers
	CutAll   Fault = "cut all links"     // take down all links at once
	Catalog  Fault = "hang catalog"      // make etcd's disk hang on all voters
	Partial  Fault = "partial partition" // partition one server from all but one of the others
	Overload Fault = "oversubscribe"     // run 20 busy processes per CPU

	PauseDaemon   Fault = "pause daemon"         // pause only the daemon, then resume it
	ClockForward  Fault = "step clock forwards"  // step a server's wall clock forwards, then back
	ClockBackward Fault = "step clock backwards" // step a server's wall clock backwards, then back
)

// outages take down the control plane. Half of them overlap with one of the duringOutage faults.
var (
	outages      = []Fault{Quorum, CutAll, Catalog}
	duringOutage = []Fault{Partial, Mute, Pause, PauseDaemon, ClockForward, ClockBackward}
)

// weights gives the relative frequency of each fault.
var weights = []struct {
	fault  Fault
	weight int
}{
	{Kill, 6},
	{Daemon, 4},
	{Pause, 4},
	{Cut, 4},
	{Part, 4},
	{Mute, 4},
	{Full, 3},
	{Power, 4},
	{Quorum, 1},
	{PowerAll, 2},
	{CutAll, 2},
	{Catalog, 2},
	{Partial, 2},
	{Overload, 1},
	{PauseDaemon, 2},
	{ClockForward, 2},
	{ClockBackward, 2},
}

// Step is one fault of a schedule.
type Step struct {
	At, Lasts time.Duration
	Fault     Fault
	Servers   []int // affected servers; for Mute and Partial, the first is cut off from the others
}

func (s Step) String() string {
	var names []string
	for _, n := range s.Servers {
		names = append(names, fmt.Sprint("s", n+1))
	}
	return fmt.Sprintf("%s %s for %s", s.Fault, strings.Join(names, ", "), s.Lasts.Round(time.Millisecond))
}

// Schedule timing.
const (
	firstFault = 5 * time.Second
	// recoveryPeriod is the fault-free time after a fault that affects most servers.
	recoveryPeriod = 15 * time.Second
)

// Schedule plans faults for the given number of servers and duration. The result is deterministic
// for a seed. A fault that affects most of the servers overlaps with no other fault, except that one
// fault may begin during an outage. At all other times, at most two servers are affected.
func Schedule(seed uint64, servers int, during time.Duration) []Step {
	rng := rand.New(rand.NewPCG(seed, 1))
	var steps []Step
	var alone time.Duration // no other fault may start before this time
	for at := firstFault; at < during; at += time.Duration(3000+rng.IntN(7000)) * time.Millisecond {
		s := Step{At: at, Fault: draw(rng), Lasts: time.Duration(2000+rng.IntN(18000)) * time.Millisecond}
		if s.At < alone {
			continue
		}
		s.Servers = rng.Perm(servers)[:affectedCount(s.Fault, servers)]
		if len(s.Servers) > 2 {
			s.At = max(s.At, lastEnd(steps)+time.Second)
			steps = append(steps, s)
			if slices.Contains(outages, s.Fault) && rng.IntN(2) == 0 {
				steps = append(steps, overlapping(rng, s, servers))
			}
			alone = lastEnd(steps) + recoveryPeriod
			continue
		}
		if s.Fault == Daemon {
			s.Lasts = 0
		}
		if canAdd(steps, s) {
			steps = append(steps, s)
		}
	}
	return steps
}

// overlapping returns a fault that begins in the middle of an outage and outlasts it.
func overlapping(rng *rand.Rand, outage Step, servers int) Step {
	s := Step{At: outage.At + outage.Lasts/2, Lasts: outage.Lasts, Fault: duringOutage[rng.IntN(len(duringOutage))]}
	order := rng.Perm(servers)
	if outage.Fault == Quorum { // The first server must be alive.
		i := slices.IndexFunc(order, func(n int) bool { return !slices.Contains(outage.Servers, n) })
		order[0], order[i] = order[i], order[0]
	}
	s.Servers = order[:affectedCount(s.Fault, servers)]
	return s
}

func draw(rng *rand.Rand) Fault {
	total := 0
	for _, w := range weights {
		total += w.weight
	}
	n := rng.IntN(total)
	for _, w := range weights {
		if n -= w.weight; n < 0 {
			return w.fault
		}
	}
	return Kill
}

func affectedCount(f Fault, servers int) int {
	switch f {
	case Part, Mute:
		return 2
	case Quorum:
		return servers/2 + 1
	case Partial:
		return servers - 1
	case PowerAll, CutAll, Catalog, Overload:
		return servers
	}
	return 1
}

// lastEnd returns the time at which the last fault ends.
func lastEnd(steps []Step) time.Duration {
	var end time.Duration
	for _, s := range steps {
		end = max(end, s.At+s.Lasts)
	}
	return end
}

// canAdd reports whether a fault can be added to a schedule. It cannot if a server would have two
// faults at once, or if more than two servers would be affected at once.
func canAdd(steps []Step, s Step) bool {
	struck := make(map[int]bool)
	for _, other := range steps {
		if other.At+other.Lasts >= s.At {
			for _, n := range other.Servers {
				struck[n] = true
			}
		}
	}
	for _, n := range s.Servers {
		if struck[n] {
			return false
		}
	}
	return len(struck)+len(s.Servers) <= 2
}
