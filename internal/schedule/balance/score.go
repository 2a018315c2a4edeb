package balance

import (
	"math"

	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file summarizes the balance and the effect of each move for operators.

// Score measures the cluster's imbalance in percentage points: the root of the summed variances of
// all utilizations. Among servers of equal size, it falls exactly when the sum that the search
// minimizes does.
func Score(loads []placement.Load) float64 {
	var n, variance float64
	var sum, squares share
	for i := range loads {
		if l := &loads[i]; l.Runs || l.Keeps {
			n++
			for k, x := range sharesOf(l) {
				sum[k], squares[k] = sum[k]+x, squares[k]+x*x
			}
		}
	}
	if n == 0 {
		return 0
	}
	for k := range kinds {
		variance += squares[k]/n - (sum[k]/n)*(sum[k]/n)
	}
	return 100 * math.Sqrt(max(0, variance))
}

// Locality is the Effect.Quantity of a move that is made to bring a machine and its data together.
const Locality = "locality"

// Effect describes the quantity that a move improves most.
type Effect struct {
	// Quantity is Locality, or the name of a utilization field of argonv1.BalanceServer.
	Quantity string
	// These fields hold that utilization on the source and target servers.
	FromBefore, FromAfter, ToBefore, ToAfter float64
}

// effectOf returns the effect of a move that has not been applied yet.
func (b *balance) effectOf(m Move) Effect {
	if m.FixesRule != "" {
		return Effect{}
	}
	from, to := sharesOf(&b.loads[b.indexByID[m.From]]), sharesOf(&b.loads[b.indexByID[m.To]])
	leaves, comes := b.footprint(m, m.From), b.footprint(m, m.To)
	if g, size := gain(from, to, leaves, comes); g/max(size, 1e-9) < MinWorth {
		return Effect{Quantity: Locality} // Only the locality bonus justifies the move.
	}
	names := [kinds]string{
		cpus: "cpus", busy: "cpus_used", memory: "memory", resident: "memory_used",
		network: "network", disk: "disk", promised: "disk_allocated",
	}
	var effect Effect
	best := 0.0
	for k, name := range names {
		if g, _ := gain(share{from[k]}, share{to[k]}, share{leaves[k]}, share{comes[k]}); g > best {
			best, effect = g, Effect{name, from[k], from[k] - leaves[k], to[k], to[k] + comes[k]}
		}
	}
	return effect
}

// footprint returns the fraction of a server's resources that the object of a move uses.
func (b *balance) footprint(m Move, serverID string) share {
	switch {
	case m.Machine != nil:
		return b.ofMachine(m.Machine, serverID)
	case m.Volume != nil:
		return b.ofReplica(m.Volume, m.Replica, serverID)
	}
	return b.ofImage(m.Image, serverID)
}
