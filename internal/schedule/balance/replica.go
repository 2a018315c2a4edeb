package balance

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// replicas returns the candidate replica moves off a server. It considers only healthy volumes.
func (b *balance) replicas(from string) (found []moveCandidate) {
	here := sharesOf(&b.loads[b.indexByID[from]])
	for v := range b.st.VolumesOn(from) {
		b.spent += objectEffort
		i := slices.IndexFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetServerId() == from })
		if i < 0 || !healthy(v) || !driver.Of(v).Replication || b.planned[v.GetMeta().GetId()] {
			continue
		}
		r := v.GetReplicas()[i]
		hope := b.upperBound(here, b.ofReplica(v, r, from)) + b.localityGain(v)
		if b.canSpread(v, from) {
			hope += violationBonus
		}
		found = append(found, moveCandidate{hope, func() (Move, bool) { return b.bestReplicaMove(v, r) }})
	}
	return found
}

// healthy reports whether a volume has all its replicas, all are in sync, and none is being moved
// or is due to be removed.
func healthy(v *catalogv1.Volume) bool {
	return !v.GetRemoving() && len(v.GetReplicas()) >= int(v.GetDesiredReplicas()) &&
		!slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
			return !record.InSync(r) || r.GetMoving() || r.GetRetiring()
		})
}

// immovable reports whether a replica must stay because clones on its disk read from it or a
// snapshot is being taken. Existing snapshots move with the replica (docs/decisions/0013).
func (b *balance) immovable(v *catalogv1.Volume, r *argonv1.Replica) bool {
	return slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool { return !record.Taken(s) }) ||
		lineage.ParentNeeded(b.st, v.GetMeta().GetId(), r)
}

// bestReplicaMove returns the best move for one replica. It considers two targets: the server where
// a new replica would be placed, and the server that runs the volume's machine. The move must not
// reduce zone diversity.
func (b *balance) bestReplicaMove(v *catalogv1.Volume, r *argonv1.Replica) (best Move, ok bool) {
	if b.immovable(v, r) {
		return best, false
	}
	from := r.GetServerId()
	best = Move{Volume: v, Replica: r, From: from, Bytes: bytesOf(b.st, v, r)}
	defer b.ledger.Exclude(b.blockedTargets(best.sender()))()
	wishes := []placement.Replicas{placement.ReplacementReplica(b.st, v, from)}
	for m := range b.st.MachinesOf(v.GetMeta().GetId()) {
		if want, on := wishes[0], m.GetAssignment().GetServerId(); on != "" && !slices.Contains(want.Never, on) &&
			m.GetAssignment().GetMigration() == nil {
			want.Near, want.OnlyNear = []string{on}, true
			wishes = append(wishes, want)
		}
	}
	for _, want := range wishes {
		b.spent += 2 * len(b.loads)
		to, _ := b.ledger.PlaceReplicas(want)
		if len(to) == 0 || b.moreCrowded(to[0], cmp.Or(best.To, from), want.Stay) {
			continue
		}
		move := Move{Volume: v, Replica: r, From: from, To: to[0], Worth: b.worthOfReplica(v, r, to[0]), Bytes: best.Bytes}
		if b.moreCrowded(from, to[0], want.Stay) && b.fitsForSpread(v, r, to[0]) {
			move.FixesRule = "zones"
		}
		if (move.FixesRule != "" || move.Worth >= MinWorth) && (!ok || move.better(best)) {
			best, ok = move, true
		}
	}
	return best, ok
}

func (b *balance) worthOfReplica(v *catalogv1.Volume, r *argonv1.Replica, to string) float64 {
	from := r.GetServerId()
	g, size := gain(sharesOf(&b.loads[b.indexByID[from]]), sharesOf(&b.loads[b.indexByID[to]]), b.ofReplica(v, r, from),
		b.ofReplica(v, r, to))
	worth := (g + b.localityValue(v, to) - b.localityValue(v, from)) / max(size, 1e-9)
	for m := range b.st.MachinesOf(v.GetMeta().GetId()) {
		worth *= b.convergence(m, m.GetAssignment().GetServerId(), to)
	}
	return worth
}

// moreCrowded reports whether moving a replica would reduce zone diversity. That is the case if the
// target server is closer in the zone hierarchy to the volume's other replicas than the source
// server is.
func (b *balance) moreCrowded(to, from string, others []string) bool {
	var zones []string
	for _, id := range others {
		zones = append(zones, b.zone(id))
	}
	return record.Crowding(b.zone(to), zones) > record.Crowding(b.zone(from), zones)
}

// localityGain returns the data locality bonus for moving a replica to a server on which a machine
// uses the volume. Like Move.Worth, the bonus is relative to the size of the move.
func (b *balance) localityGain(v *catalogv1.Volume) (worth float64) {
	for m := range b.st.MachinesOf(v.GetMeta().GetId()) {
		if on := m.GetAssignment().GetServerId(); on != "" && !slices.Contains(record.ReplicaServers(v), on) {
			worth += b.localityValue(v, on) / max(b.ofReplica(v, v.GetReplicas()[0], on).sum(), 1e-9)
		}
	}
	return worth
}

// localityValue returns the benefit of having a volume's replica on a server, for the machines on
// that server that use the volume.
func (b *balance) localityValue(v *catalogv1.Volume, serverID string) (worth float64) {
	for m := range b.st.MachinesOf(v.GetMeta().GetId()) {
		if m.GetAssignment().GetServerId() == serverID {
			worth += localityWorth * float64(v.GetSizeBytes()) / float64(max(1, b.volumeBytes(m))) * b.ofMachine(m, serverID).sum()
		}
	}
	return worth
}

func (b *balance) zone(serverID string) string { return b.traffic.zone(serverID) }

func (b *balance) applyReplicaMove(m Move) {
	b.add(m.From, b.ofReplica(m.Volume, m.Replica, m.From), -1)
	b.add(m.To, b.ofReplica(m.Volume, m.Replica, m.To), 1)
	next := proto.CloneOf(m.Volume)
	for _, r := range next.GetReplicas() {
		if r.GetServerId() == m.From {
			r.ServerId = m.To
		}
	}
	b.ledger.PutVolume(next)
}
