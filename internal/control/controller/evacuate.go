package controller

import (
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/placement/balance"
)

// This file has replicas leave an evacuated server, or a disk, a few at a time, by the limits of servers and
// links that hold for other moves. What a volume lacks never waits for that.

// evacuation is what one plan knows of replicas that are copied to take the place of others.
type evacuation struct {
	// of is the state of that plan.
	of      *catalog.State
	traffic *balance.Traffic
	// held are the servers of which a replica has to wait. No place is looked for for their other ones.
	held map[string]bool
}

// unhurried is the server that a replica is to leave, if that is the only reason for new ones; else
// empty. given are the replicas that are not counted on.
func (p *Planner) unhurried(v *argonv1.Volume, given []*argonv1.Replica, missing int) (serverID string) {
	if len(given) < missing || slices.ContainsFunc(given, func(r *argonv1.Replica) bool {
		return !p.expelled(v, r) || !record.InSync(r) || !p.working(r)
	}) {
		return ""
	}
	return given[0].GetServerId()
}

// expelled reports whether a replica may not stay on its server, or on its disk.
func (p *Planner) expelled(v *argonv1.Volume, r *argonv1.Replica) bool {
	s := p.st.Servers.Get(r.GetServerId())
	return evacuated(s) || record.Misplaced(s, v, r)
}

// working reports whether a replica's server lives, and its disk.
func (p *Planner) working(r *argonv1.Replica) bool {
	return placement.Alive(p.st, r.GetServerId()) && !p.badDisk(r)
}

// heldBack reports whether no more replicas leave a server with this plan.
func (p *Planner) heldBack(from string) bool {
	return p.evacuation.of == p.st && p.evacuation.held[from]
}

// takeTurn reports whether a volume may be copied to some servers now, and counts that if so. from is
// what unhurried says.
func (p *Planner) takeTurn(v *argonv1.Volume, from string, to []string) bool {
	if from == "" {
		return true
	}
	if p.evacuation.of != p.st {
		p.evacuation = evacuation{of: p.st, traffic: p.copying(), held: map[string]bool{}}
	}
	limits := balance.Limits{OfServer: record.Parallel(p.st.Servers.Get(from).GetDrain()), OfLink: record.LinkMoves(p.st.Cluster.GetSettings())}
	for _, id := range to {
		if !p.evacuation.traffic.Allows(balance.Move{Volume: v, From: from, To: id}, limits) {
			p.evacuation.held[from] = true
			return false
		}
	}
	for _, id := range to {
		p.evacuation.traffic.Add(balance.Move{Volume: v, From: from, To: id})
	}
	return true
}

// copying counts the replicas that are being filled so that another one can leave. One whose server
// is away takes nobody's turn.
func (p *Planner) copying() *balance.Traffic {
	traffic := balance.NewTraffic(p.st)
	for _, v := range slices.AppendSeq(slices.Collect(p.st.VolumesMoving()), p.st.VolumesUnsettled()) {
		i := slices.IndexFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return record.InSync(r) && (r.GetMoving() || p.expelled(v, r)) })
		for _, r := range v.GetReplicas() {
			if i >= 0 && !record.InSync(r) && !record.BeingRemoved(r) && p.working(r) && !p.expelled(v, r) {
				traffic.Add(balance.Move{Volume: v, From: v.GetReplicas()[i].GetServerId(), To: r.GetServerId()})
			}
		}
	}
	return traffic
}
