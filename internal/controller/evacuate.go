package controller

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/balance"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file throttles the moves of replicas off a server or disk that is being evacuated. The same
// per-server and per-link limits apply as for other moves. These limits never delay the replacement
// of a volume's missing replicas.

// evacuation tracks the replicas that are being copied to replace those on evacuated servers or
// disks. It is valid for one controller pass.
type evacuation struct {
	// state is the catalog state of the controller pass for which the replica copies were counted.
	state   *catalog.State
	traffic *balance.Traffic
	// held is the set of evacuated servers that have reached the limit on concurrent replica
	// copies. For the rest of the current pass, the planner does not try to move more replicas off
	// these servers.
	held map[string]bool
}

// Throttled reports whether this plan has reached its limit on replica moves from the given server.
func (s scheduler) Throttled(from string) bool {
	p := s.p
	return p.evacuation.state == p.st && p.evacuation.held[from]
}

// ReserveCopy reports whether a volume may be copied to the given servers now. If so, it counts the
// copies against the limits on concurrent copies. The "from" argument is the server that is being
// evacuated. It is "" if the limits do not apply to these copies.
func (s scheduler) ReserveCopy(v *catalogv1.Volume, from string, to []string) bool {
	p := s.p
	if from == "" {
		return true
	}
	if p.evacuation.state != p.st {
		p.evacuation = evacuation{state: p.st, traffic: p.copying(), held: map[string]bool{}}
	}
	limits := balance.Limits{
		PerServer: record.Parallel(p.st.Servers.Get(from).GetDrain()),
		PerLink:   record.LinkMoves(p.st.Cluster.GetSettings()),
	}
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

// copying returns the replica copies that count against the limits on concurrent moves. These are
// the replicas that are being resynced to replace a replica that is moving away. A replica on an
// unavailable server is not counted.
func (p *Planner) copying() *balance.Traffic {
	traffic := balance.NewTraffic(p.st)
	for _, v := range slices.AppendSeq(slices.Collect(p.st.VolumesMoving()), p.st.VolumesUnsettled()) {
		for from, to := range driver.ReplacementCopies(p.st, v) {
			traffic.Add(balance.Move{Volume: v, From: from, To: to})
		}
	}
	return traffic
}
