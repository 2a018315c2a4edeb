package controller

import (
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/placement/balance"
)

// This file moves replicas off an evacuated server or disk, a few at a time, under the same
// per-server and per-link limits as other moves. Restoring a volume's missing replicas is never
// throttled by these limits.

// evacuation tracks the replacement replicas being copied during one plan.
type evacuation struct {
	// state is the catalog state of the plan that these counts belong to.
	state   *catalog.State
	traffic *balance.Traffic
	// held is the set of servers from which a replica could not be copied because of the limits.
	// The rest of the plan skips placement for their other replicas.
	held map[string]bool
}

// evacuationSource returns the server being evacuated if a volume needs new replicas only because
// of an evacuation, and "" otherwise. given lists the existing replicas that do not count towards
// the desired number, and missing is the number of new replicas needed.
func (p *Planner) evacuationSource(v *argonv1.Volume, given []*argonv1.Replica, missing int) (serverID string) {
	if len(given) < missing || slices.ContainsFunc(given, func(r *argonv1.Replica) bool {
		return !p.mustEvacuate(v, r) || !record.InSync(r) || !p.working(r)
	}) {
		return ""
	}
	return given[0].GetServerId()
}

// mustEvacuate reports whether a replica must leave its server or its disk.
func (p *Planner) mustEvacuate(v *argonv1.Volume, r *argonv1.Replica) bool {
	s := p.st.Servers.Get(r.GetServerId())
	return evacuated(s) || record.Misplaced(s, v, r)
}

// working reports whether a replica's server is alive and its disk is usable.
func (p *Planner) working(r *argonv1.Replica) bool {
	return placement.Alive(p.st, r.GetServerId()) && !p.badDisk(r)
}

// evacuationThrottled reports whether this plan may start no more replica moves from a server.
func (p *Planner) evacuationThrottled(from string) bool {
	return p.evacuation.state == p.st && p.evacuation.held[from]
}

// reserveCopy reports whether a volume may be copied to the given servers now, and if so counts the
// copies against the limits. from is the result of evacuationSource.
func (p *Planner) reserveCopy(v *argonv1.Volume, from string, to []string) bool {
	if from == "" {
		return true
	}
	if p.evacuation.state != p.st {
		p.evacuation = evacuation{state: p.st, traffic: p.copying(), held: map[string]bool{}}
	}
	limits := balance.Limits{PerServer: record.Parallel(p.st.Servers.Get(from).GetDrain()), PerLink: record.LinkMoves(p.st.Cluster.GetSettings())}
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

// copying returns the current copy traffic: the replicas that are being resynced to replace a
// departing replica. A replica on an unavailable server does not count against the limits.
func (p *Planner) copying() *balance.Traffic {
	traffic := balance.NewTraffic(p.st)
	for _, v := range slices.AppendSeq(slices.Collect(p.st.VolumesMoving()), p.st.VolumesUnsettled()) {
		i := slices.IndexFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return record.InSync(r) && (r.GetMoving() || p.mustEvacuate(v, r)) })
		for _, r := range v.GetReplicas() {
			if i >= 0 && !record.InSync(r) && !record.BeingRemoved(r) && p.working(r) && !p.mustEvacuate(v, r) {
				traffic.Add(balance.Move{Volume: v, From: v.GetReplicas()[i].GetServerId(), To: r.GetServerId()})
			}
		}
	}
	return traffic
}
