package whatif

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/balance"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Outcome summarizes the state of a simulated cluster.
type Outcome struct {
	// Servers counts the live servers, Running counts the running machines and app instances, and
	// Healthy counts the volumes that have all their replicas.
	Servers, Running, Healthy int
	// Waiting lists the machines that should be running but are not. Degraded lists the volumes
	// with too few replicas, and Unavailable lists those with no reachable in-sync replica.
	Waiting               []*catalogv1.Machine
	Degraded, Unavailable []*catalogv1.Volume
	// Memory and Disk are the allocated fractions of all servers' capacity.
	Memory, Disk float64
	// Score measures the imbalance between servers (balance.Score). Moves lists up to maxMoves
	// moves that would rebalance the cluster, and BalancedScore is the imbalance after those moves.
	Score, BalancedScore float64
	Moves                []balance.Move
}

// maxMoves limits the number of moves in an Outcome.
const maxMoves = 500

// Outcome returns a summary of the cluster's current state.
func (p *Simulation) Outcome() Outcome {
	var o Outcome
	for m := range p.State.Machines.Values() {
		switch {
		case p.alive(m.GetAssignment().GetServerId()) && record.Started(m):
			o.Running++
		case record.ToRun(m):
			o.Waiting = append(o.Waiting, m)
		}
	}
	for v := range p.State.Volumes.Values() {
		good := 0
		for _, r := range record.InSyncSet(v) {
			if p.alive(r.GetServerId()) {
				good++
			}
		}
		switch {
		case good >= int(v.GetDesiredReplicas()):
			o.Healthy++
		case good == 0:
			o.Unavailable = append(o.Unavailable, v)
		default:
			o.Degraded = append(o.Degraded, v)
		}
	}
	l := placement.NewLedger(p.State)
	var memory, disk, ofMemory, ofDisk float64
	for _, load := range l.Loads() {
		if !p.alive(load.Server.GetMeta().GetId()) {
			continue
		}
		o.Servers++
		if all := load.Server.GetCapacity(); load.Runs || load.Keeps {
			memory, ofMemory = memory+load.Memory*float64(all.GetMemoryBytes()), ofMemory+float64(all.GetMemoryBytes())
			disk, ofDisk = disk+load.Disk*float64(all.GetDiskBytes()), ofDisk+float64(all.GetDiskBytes())
		}
	}
	o.Memory, o.Disk = memory/max(1, ofMemory), disk/max(1, ofDisk)
	o.Score = balance.Score(l.Loads())
	moves, scores := balance.Forecast(l, maxMoves, balance.Options{Replicas: true})
	o.Moves, o.BalancedScore = moves[0], scores[0]
	return o
}
