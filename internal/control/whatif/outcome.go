package whatif

import (
	"math"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/placement/balance"
)

// Outcome is how a cluster does.
type Outcome struct {
	// Servers are those that answer, Running the machines and copies of programs that run, and
	// Whole the volumes that have all their replicas.
	Servers, Running, Whole int
	// Waiting are the machines that should run and don't. Thin are volumes with too few replicas,
	// Gone those without any that can be reached.
	Waiting    []*argonv1.Machine
	Thin, Gone []*argonv1.Volume
	// Memory and Disk are which part of all servers' is given away.
	Memory, Disk float64
	// Score says how unevenly full servers are (balance.Score), Moves what would be moved for that, up
	// to some hundreds, and Even the score after them.
	Score, Even float64
	Moves       []balance.Move
}

// mostMoves bounds an Outcome's moves.
const mostMoves = 500

// Outcome is how the cluster does now.
func (p *Play) Outcome() Outcome {
	var o Outcome
	for m := range p.State.Machines.Values() {
		switch {
		case p.lives(m.GetAssignment().GetServerId()) && record.Running(m):
			o.Running++
		case record.ToRun(m):
			o.Waiting = append(o.Waiting, m)
		}
	}
	for v := range p.State.Volumes.Values() {
		good := 0
		for _, r := range record.InSyncSet(v) {
			if p.lives(r.GetServerId()) {
				good++
			}
		}
		switch {
		case good >= int(v.GetDesiredReplicas()):
			o.Whole++
		case good == 0:
			o.Gone = append(o.Gone, v)
		default:
			o.Thin = append(o.Thin, v)
		}
	}
	l := placement.NewLedger(p.State)
	var memory, disk, ofMemory, ofDisk float64
	for _, load := range l.Loads() {
		if !p.lives(load.Server.GetMeta().GetId()) {
			continue
		}
		o.Servers++
		if all := load.Server.GetCapacity(); load.Runs || load.Keeps {
			memory, ofMemory = memory+load.Memory*float64(all.GetMemoryBytes()), ofMemory+float64(all.GetMemoryBytes())
			disk, ofDisk = disk+load.Disk*float64(all.GetDiskBytes()), ofDisk+float64(all.GetDiskBytes())
		}
	}
	o.Memory, o.Disk = memory/math.Max(1, ofMemory), disk/math.Max(1, ofDisk)
	o.Score = balance.Score(l.Loads())
	moves, scores := balance.Forecast(l, mostMoves, balance.Options{Replicas: true})
	o.Moves, o.Even = moves[0], scores[0]
	return o
}
