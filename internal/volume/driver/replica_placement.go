package driver

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// This file decides which replicas a volume gains and loses.

// Place implements Driver.
func (replicaStore) Place(v *catalogv1.Volume, choose func() ([]string, error), now time.Time) error {
	servers, err := choose()
	if len(servers) == 0 {
		return err
	}
	for _, id := range servers {
		AddReplica(v, id, now)
	}
	return nil
}

// Settled implements Driver.
func (replicaStore) Settled(p Pass, v *catalogv1.Volume) bool {
	leaves := func(r *argonv1.Replica) bool {
		return record.BeingRemoved(r) || r.GetRetiring() || p.needsReplacement(v, r)
	}
	return len(v.GetReplicas()) == int(v.GetDesiredReplicas()) && !slices.ContainsFunc(v.GetReplicas(), leaves) && !baseUnused(v) &&
		v.GetMove() == nil && len(v.GetRbdImages()) == 0 && v.GetMaintenanceServerId() == ""
}

// PlanPlacement implements Driver. It keeps a volume at its desired number of replicas.
func (replicaStore) PlanPlacement(p Pass, v *catalogv1.Volume) []*argonv1.Event {
	p.dropOrphanReplicas(v)
	p.cancelReplicaMove(v)
	events := p.replace(v)
	p.dropSurplus(v)
	p.planMove(v)
	p.planImages(v)
	return events
}

// PlanRemoval implements Driver.
func (replicaStore) PlanRemoval(p Pass, v *catalogv1.Volume) (done bool) { return p.planRemoval(v) }

// planRemoval marks all replicas and RBD images for removal. A volume that is moving has both.
func (p Pass) planRemoval(v *catalogv1.Volume) (done bool) {
	v.Replicas = slices.DeleteFunc(v.Replicas, func(r *argonv1.Replica) bool { return p.State.Servers.Get(r.GetServerId()) == nil })
	for _, r := range v.GetReplicas() {
		p.setReplica(r, removing, "the volume is being removed")
	}
	for _, i := range v.GetRbdImages() {
		discardImage(i)
	}
	v.Move = nil
	p.planImages(v)
	return len(v.GetReplicas())+len(v.GetRbdImages()) == 0
}

// needsReplacement reports whether a replica must be replaced. A server can have two replicas of
// one volume, for example after a failed disk recovers. Only one of the two then counts towards the
// desired number of replicas. The in-sync replica is preferred, and otherwise the older replica
// counts.
func (p Pass) needsReplacement(v *catalogv1.Volume, r *argonv1.Replica) bool {
	s := p.State.Servers.Get(r.GetServerId())
	leaves := func(r *argonv1.Replica) bool { return r.GetMoving() || record.Misplaced(s, v, r) }
	return p.LostPastGrace(r.GetServerId()) || Evacuated(s) || leaves(r) ||
		slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool {
			if o == r || o.GetServerId() != r.GetServerId() || record.BeingRemoved(o) || leaves(o) {
				return false
			}
			return record.InSync(o) && !record.InSync(r) || record.InSync(o) == record.InSync(r) && o.GetId() < r.GetId()
		})
}

// dropOrphanReplicas removes the records of replicas whose servers have left the cluster, because
// no agent remains to delete them. An in-sync replica is kept unless another replica is in sync.
func (p Pass) dropOrphanReplicas(v *catalogv1.Volume) {
	for _, r := range slices.Clone(v.GetReplicas()) {
		if p.State.Servers.Get(r.GetServerId()) == nil && p.mayLeave(v, r) {
			v.Replicas = slices.DeleteFunc(v.Replicas, func(x *argonv1.Replica) bool { return x == r })
		}
	}
}

// cancelReplicaMove cancels a replica's rebalancing move if the move should no longer finish, and
// keeps the old replica. It does so if the new replica must itself be moved off its disk. It also
// does so if a clone now depends on the old replica, because the old replica could then never be
// removed.
func (p Pass) cancelReplicaMove(v *catalogv1.Volume) {
	if slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		if r.GetMoving() {
			return record.InSync(r) && lineage.ParentNeeded(p.State, v.GetMeta().GetId(), r)
		}
		return record.Misplaced(p.State.Servers.Get(r.GetServerId()), v, r)
	}) {
		for _, r := range v.GetReplicas() {
			r.Moving = false
		}
	}
}

// replace requests new replicas for a volume that has fewer than the desired number. A replica does
// not count if its server is being evacuated or has been lost for longer than the grace period, or
// if its disk is no longer used. Such an old replica is kept until the new replicas are in sync. If
// it becomes available again before then, it may be the better one to keep.
func (p Pass) replace(v *catalogv1.Volume) []*argonv1.Event {
	if !Of(v).Replication {
		return nil // the store supports only one replica
	}
	var stay []string
	var given []*argonv1.Replica
	for _, r := range v.GetReplicas() {
		switch {
		case record.BeingRemoved(r):
		case p.needsReplacement(v, r):
			given = append(given, r)
		default:
			stay = append(stay, r.GetServerId())
		}
	}
	missing := int(v.GetDesiredReplicas()) - len(stay)
	if missing <= 0 {
		return nil
	}
	leaves := p.evacuationSource(v, given, missing)
	if !p.copyable(v) || p.Throttled(leaves) {
		p.Wait()
		return nil
	}
	// If too few servers are available, place replicas on the servers that were found. The next
	// planning pass requests the remaining replicas.
	found := p.ChooseServers(v, missing, stay)
	if len(found) < missing {
		p.Wait()
	}
	if !p.ReserveCopy(v, leaves, found) {
		p.Wait()
		return nil
	}
	var events []*argonv1.Event
	for i, serverID := range found {
		id := AddReplica(v, serverID, p.Now)
		message := fmt.Sprintf("creating replica %d on server %s", id, serverName(p.State, serverID))
		severity := argonv1.Severity_SEVERITY_INFO
		if i < len(given) {
			from, why := given[i].GetServerId(), "is being evacuated"
			switch {
			case given[i].GetMoving():
				why = "is being rebalanced"
			case p.LostPastGrace(from):
				severity, why = argonv1.Severity_SEVERITY_WARNING, "has been lost for longer than the grace period"
			case record.OnBadDisk(p.State.Servers.Get(from), given[i]):
				severity, why = argonv1.Severity_SEVERITY_WARNING, "has a failed disk"
			case !Evacuated(p.State.Servers.Get(from)):
				why = "may not store this volume on disk " + record.DiskOf(given[i])
			}
			message = fmt.Sprintf("server %s %s; %s", serverName(p.State, from), why, message)
		}
		events = append(events, record.VolumeEvent(v, severity, "replica-placed", message))
	}
	return events
}

// AddReplica requests a replica on a server and returns its ID.
func AddReplica(v *catalogv1.Volume, serverID string, now time.Time) uint32 {
	id := max(v.GetNextReplicaId(), 1)
	v.NextReplicaId = id + 1
	v.Replicas = append(v.Replicas, &argonv1.Replica{Id: id, ServerId: serverID, State: creating, Since: timestamppb.New(now)})
	return id
}

// copyable reports whether a new replica can get the volume's data. This normally requires an
// in-sync replica to copy from. A volume that has never been written needs no such source, because
// the new replica either starts from the base or starts empty.
func (p Pass) copyable(v *catalogv1.Volume) bool {
	if image := v.GetBase().GetImageId(); v.GetEpoch() == 0 && (image == "" || p.State.Images.Get(image) != nil) {
		return true
	}
	return record.AnyInSync(v)
}

// dropSurplus marks surplus replicas for removal, one at a time. It acts only when the desired
// number of replicas are in sync on live servers. Out-of-sync replicas are removed first, followed
// by replicas on lost or evacuated servers or on failed disks. After that, dropSurplus picks the
// replica whose removal leaves the others spread over the most zones. In a tie, the newest replica
// is removed. If the primary still relies on the chosen replica, the primary must first drop it
// from the in-sync set.
func (p Pass) dropSurplus(v *catalogv1.Volume) {
	for _, r := range v.GetReplicas() {
		r.Retiring = false // set again below if still needed
	}
	for {
		var all, good []*argonv1.Replica
		for _, r := range v.GetReplicas() {
			if record.BeingRemoved(r) || r.GetRetiring() {
				continue
			}
			all = append(all, r)
			if record.InSync(r) && p.working(r) && !p.needsReplacement(v, r) {
				good = append(good, r)
			}
		}
		if len(good) < int(v.GetDesiredReplicas()) || len(all) <= int(v.GetDesiredReplicas()) {
			return
		}
		spare := slices.DeleteFunc(slices.Clone(all), func(r *argonv1.Replica) bool {
			// A pending scrub may need any of them to repair the others (D2).
			needed := (len(good) == int(v.GetDesiredReplicas()) || record.ScrubPending(v)) && slices.Contains(good, r)
			disputed := differingRegions(v) > 0 && record.InSync(r) && alive(p.State, r.GetServerId())
			return needed || disputed || !p.mayLeave(v, r) && !p.mayRetire(v, r, good) || p.hasDependents(v, r)
		})
		if len(spare) == 0 {
			return
		}
		if r := slices.MinFunc(spare, p.removalOrder(v, good)); p.mayLeave(v, r) {
			p.setReplica(r, removing, "surplus replica")
		} else {
			r.Retiring = true
		}
	}
}

// mayRetire reports whether the primary can be asked to drop a replica from the in-sync set. The
// primary must be alive, and the other in-sync replicas must reach the desired number. The primary
// checks this again when it drops the replica.
func (p Pass) mayRetire(v *catalogv1.Volume, r *argonv1.Replica, good []*argonv1.Replica) bool {
	others := len(good)
	if slices.Contains(good, r) {
		others--
	}
	return v.GetAttachment() != nil && alive(p.State, v.GetAttachment().GetServerId()) &&
		others >= max(1, int(v.GetDesiredReplicas()))
}

// removalOrder returns a comparison that sorts the most expendable replica first.
func (p Pass) removalOrder(v *catalogv1.Volume, good []*argonv1.Replica) func(a, b *argonv1.Replica) int {
	zone := func(r *argonv1.Replica) string { return p.State.Servers.Get(r.GetServerId()).GetZone() }
	crowding := func(r *argonv1.Replica) uint64 {
		var others []string
		for _, g := range good {
			if g != r {
				others = append(others, zone(g))
			}
		}
		return record.Crowding(zone(r), others)
	}
	class := func(r *argonv1.Replica) int {
		switch {
		case !record.InSync(r):
			return 0
		case !slices.Contains(good, r):
			return 1
		case p.State.Servers.Get(r.GetServerId()).GetDrain() != nil:
			return 2 // the replica's server is being drained, and may be powered off at any time
		}
		return 3
	}
	// Prefer to keep the replica on the primary, because reads from it are the cheapest.
	onPrimary := func(r *argonv1.Replica) int {
		if r.GetServerId() == v.GetAttachment().GetServerId() {
			return 1
		}
		return 0
	}
	return func(a, b *argonv1.Replica) int {
		return cmp.Or(
			cmp.Compare(class(a), class(b)),
			cmp.Compare(crowding(b), crowding(a)),
			cmp.Compare(onPrimary(a), onPrimary(b)),
			cmp.Compare(b.GetId(), a.GetId()),
		)
	}
}

// mayLeave reports whether a replica can be removed without losing a write. An in-sync replica may
// be removed only if the volume was cleanly detached. While the volume is attached, or after a
// crash, only the primary knows which replica to trust (replication invariants I2, I3 and I7). The
// last in-sync replica is never removed.
func (p Pass) mayLeave(v *catalogv1.Volume, r *argonv1.Replica) bool {
	if !record.InSync(r) {
		return true
	}
	atRest := v.GetAttachment() == nil && record.Clean(v)
	return atRest && HasSpare(p.State, v, r)
}

func (p Pass) setReplica(r *argonv1.Replica, state argonv1.ReplicaState, reason string) {
	if r.GetState() == state {
		return
	}
	r.State, r.Reason, r.Since = state, fieldlimit.Truncate(reason), timestamppb.New(p.Now)
}
