package controller

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	creating = argonv1.ReplicaState_REPLICA_STATE_CREATING
	removing = argonv1.ReplicaState_REPLICA_STATE_REMOVING
)

// volume keeps a volume at the number of replicas that is wanted, or finishes
// its removal.
func (p *Planner) volume(v *argonv1.Volume) {
	if p.asWanted(v) {
		return
	}
	next := proto.CloneOf(v)
	var events []*argonv1.Event
	if v.GetRemoving() {
		if !p.emptyVolume(next) {
			return
		}
		if len(next.GetReplicas()) == 0 {
			p.deleteVolume(v)
			return
		}
	} else {
		p.forget(next)
		p.callOff(next)
		events = p.replace(next)
		p.dropSurplus(next)
		events = append(events, p.dropAbandoned(next)...)
		events = append(events, p.snapshots(next)...)
		p.base(next)
		p.scrub(next)
	}
	if proto.Equal(v, next) {
		return
	}
	p.ledger.PutVolume(next)
	p.act(Action{
		Why:    fmt.Sprintf("volume %s has its replicas, snapshots or base changed", v.GetMeta().GetName()),
		Put:    []proto.Message{next},
		Events: events,
	})
}

// asWanted reports whether there is plainly nothing to do for a volume. That holds for nearly all of
// a server that was just lost, and to copy and compare them would be half of that plan.
func (p *Planner) asWanted(v *argonv1.Volume) bool {
	leaves := func(r *argonv1.Replica) bool { return record.BeingRemoved(r) || r.GetRetiring() || p.givenUp(v, r) }
	return !v.GetRemoving() && v.GetTemporaryFor() == nil && len(v.GetSnapshots()) == 0 && len(v.GetReplicas()) == int(v.GetDesiredReplicas()) &&
		!slices.ContainsFunc(v.GetReplicas(), leaves) && !baseUnused(v) && !p.scrubDue(v)
}

// givenUp reports whether another replica is to take this one's place. Of two on one server, as after a disk
// has recovered, only one counts: the one in sync, else the older.
func (p *Planner) givenUp(v *argonv1.Volume, r *argonv1.Replica) bool {
	s := p.st.Servers.Get(r.GetServerId())
	leaves := func(r *argonv1.Replica) bool { return r.GetMoving() || record.Misplaced(s, v, r) }
	return p.writtenOff(r.GetServerId()) || evacuated(s) || leaves(r) || slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool {
		if o == r || o.GetServerId() != r.GetServerId() || record.BeingRemoved(o) || leaves(o) {
			return false
		}
		return record.InSync(o) && !record.InSync(r) || record.InSync(o) == record.InSync(r) && o.GetId() < r.GetId()
	})
}

// status clears what a holder said of a volume that nobody has attached now.
func (p *Planner) status(s *argonv1.VolumeStatus) {
	volumeID := p.subject.ID
	if v := p.st.Volumes.Get(volumeID); v.GetAttachment() == nil {
		p.act(Action{Why: "the status of a volume that is not attached is cleared", ClearStatus: volumeID})
	}
}

// emptyVolume asks every server to delete its replica. It reports false while
// somebody who lives still has the volume attached.
func (p *Planner) emptyVolume(v *argonv1.Volume) bool {
	if a := v.GetAttachment(); a != nil {
		if !p.lost(a.GetServerId()) {
			return false
		}
		v.Attachment = nil
	}
	v.Replicas = slices.DeleteFunc(v.Replicas, func(r *argonv1.Replica) bool { return p.st.Servers.Get(r.GetServerId()) == nil })
	for _, r := range v.GetReplicas() {
		p.setReplica(r, removing, "the volume is being removed")
	}
	return true
}

func (p *Planner) deleteVolume(v *argonv1.Volume) {
	p.ledger.DeleteVolume(v)
	p.act(Action{
		Why:    fmt.Sprintf("volume %s is removed", v.GetMeta().GetName()),
		Delete: []proto.Message{v},
		Events: []*argonv1.Event{record.VolumeEvent(v, argonv1.Severity_SEVERITY_INFO, "volume-removed", "removed")},
	})
}

// forget takes replicas off the record whose servers are not part of the
// cluster any more: nobody is left to delete them. One that is in sync stays
// unless another is.
func (p *Planner) forget(v *argonv1.Volume) {
	for _, r := range slices.Clone(v.GetReplicas()) {
		if p.st.Servers.Get(r.GetServerId()) == nil && p.mayLeave(v, r) {
			v.Replicas = slices.DeleteFunc(v.Replicas, func(x *argonv1.Replica) bool { return x == r })
		}
	}
}

// callOff ends a move for balance whose new replica has to leave its own disk, or whose old one has got a
// clone meanwhile and could never go: the old one stays.
func (p *Planner) callOff(v *argonv1.Volume) {
	if slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		if r.GetMoving() {
			return record.InSync(r) && placement.ParentNeeded(p.st, v.GetMeta().GetId(), r)
		}
		return record.Misplaced(p.st.Servers.Get(r.GetServerId()), v, r)
	}) {
		for _, r := range v.GetReplicas() {
			r.Moving = false
		}
	}
}

// replace asks for new replicas where there are fewer than wanted, not
// counting those whose servers have been lost for longer than the grace time or
// are evacuated, or whose disks are not used any more.
// The old ones stay until the new ones are in sync: one that returns in time
// may still be the better copy.
func (p *Planner) replace(v *argonv1.Volume) []*argonv1.Event {
	if !driver.Of(v).Replication {
		return nil // it never has another one
	}
	var stay []string
	var given []*argonv1.Replica
	for _, r := range v.GetReplicas() {
		switch {
		case record.BeingRemoved(r):
		case p.givenUp(v, r):
			given = append(given, r)
		default:
			stay = append(stay, r.GetServerId())
		}
	}
	missing := int(v.GetDesiredReplicas()) - len(stay)
	if missing <= 0 {
		return nil
	}
	leaves := p.unhurried(v, given, missing)
	if !p.copyable(v) || p.heldBack(leaves) {
		p.wait()
		return nil
	}
	// An error says that there are too few servers: then those found have to
	// do, and the rest is asked for again in the next plan.
	want := placement.More(p.st, v, missing)
	want.Stay = stay
	found, _ := p.ledger.PlaceReplicas(want)
	if len(found) < missing {
		p.wait()
	}
	if !p.takeTurn(v, leaves, found) {
		p.wait()
		return nil
	}
	var events []*argonv1.Event
	for i, serverID := range found {
		id := p.addReplica(v, serverID)
		message := fmt.Sprintf("replica %d is made on server %s", id, p.name(serverID))
		severity := argonv1.Severity_SEVERITY_INFO
		if i < len(given) {
			from, why := given[i].GetServerId(), "is evacuated"
			switch {
			case given[i].GetMoving():
				why = "is fuller"
			case p.writtenOff(from):
				severity, why = argonv1.Severity_SEVERITY_WARNING, "has been away for long"
			case p.badDisk(given[i]):
				severity, why = argonv1.Severity_SEVERITY_WARNING, "has a disk that failed"
			case !p.evacuated(from):
				why = "may not keep it on disk " + record.DiskOf(given[i])
			}
			message = fmt.Sprintf("server %s %s; %s", p.name(from), why, message)
		}
		events = append(events, record.VolumeEvent(v, severity, "replica-placed", message))
	}
	return events
}

// addReplica asks a server for a replica, and returns its id.
func (p *Planner) addReplica(v *argonv1.Volume, serverID string) uint32 {
	id := max(v.GetNextReplicaId(), 1)
	v.NextReplicaId = id + 1
	v.Replicas = append(v.Replicas, &argonv1.Replica{Id: id, ServerId: serverID, State: creating, Since: timestamppb.New(p.now)})
	return id
}

// copyable reports whether there is something that a new replica could be made
// from: a replica in sync, or, before the first write, the base or nothing.
func (p *Planner) copyable(v *argonv1.Volume) bool {
	if image := v.GetBase().GetImageId(); v.GetEpoch() == 0 && (image == "" || p.st.Images.Get(image) != nil) {
		return true
	}
	return record.AnyInSync(v)
}

// dropSurplus asks for replicas to be deleted, one by one, once as many as are
// wanted are in sync on servers that live: first those that are not in sync,
// then those whose server is lost or evacuated or whose disk failed, then one whose loss keeps the
// others in as many zones as possible, the newest first. One that the holder
// counts on is asked to leave the set first.
func (p *Planner) dropSurplus(v *argonv1.Volume) {
	for _, r := range v.GetReplicas() {
		r.Retiring = false // unless it still is to
	}
	for {
		var all, good []*argonv1.Replica
		for _, r := range v.GetReplicas() {
			if record.BeingRemoved(r) || r.GetRetiring() {
				continue
			}
			all = append(all, r)
			if record.InSync(r) && placement.Alive(p.st, r.GetServerId()) && !p.givenUp(v, r) {
				good = append(good, r)
			}
		}
		if len(good) < int(v.GetDesiredReplicas()) || len(all) <= int(v.GetDesiredReplicas()) {
			return
		}
		spare := slices.DeleteFunc(slices.Clone(all), func(r *argonv1.Replica) bool {
			needed := len(good) == int(v.GetDesiredReplicas()) && slices.Contains(good, r)
			return needed || !p.mayLeave(v, r) && !p.mayRetire(v, r, good) || p.depended(v, r)
		})
		if len(spare) == 0 {
			return
		}
		if r := slices.MinFunc(spare, p.sparest(v, good)); p.mayLeave(v, r) {
			p.setReplica(r, removing, "there are enough others")
		} else {
			r.Retiring = true
		}
	}
}

// mayRetire reports whether the holder of a volume can be asked to do without a
// replica that is in sync: it lives, and as many as are wanted are in sync
// elsewhere. The holder sees to it that this is so when the replica leaves.
func (p *Planner) mayRetire(v *argonv1.Volume, r *argonv1.Replica, good []*argonv1.Replica) bool {
	others := len(good)
	if slices.Contains(good, r) {
		others--
	}
	return v.GetAttachment() != nil && placement.Alive(p.st, v.GetAttachment().GetServerId()) &&
		others >= max(1, int(v.GetDesiredReplicas()))
}

// sparest orders replicas by how well the volume does without them.
func (p *Planner) sparest(v *argonv1.Volume, good []*argonv1.Replica) func(a, b *argonv1.Replica) int {
	zone := func(r *argonv1.Replica) string { return p.st.Servers.Get(r.GetServerId()).GetZone() }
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
		case p.st.Servers.Get(r.GetServerId()).GetDrain() != nil:
			return 2 // its server may be switched off at any time
		}
		return 3
	}
	// Reads are cheapest from a replica on the primary.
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

// mayLeave reports whether a replica can be taken away without anybody missing
// a write. One that is in sync may leave only from a volume at rest: while
// somebody is attached, or after a crash, the holder alone knows whose copy
// is to be trusted (rules I2, I3, I7). And never the last one.
func (p *Planner) mayLeave(v *argonv1.Volume, r *argonv1.Replica) bool {
	if !record.InSync(r) {
		return true
	}
	atRest := v.GetAttachment() == nil && record.Clean(v)
	another := slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool {
		return o != r && record.InSync(o) && p.working(o)
	})
	return atRest && another
}

func (p *Planner) setReplica(r *argonv1.Replica, state argonv1.ReplicaState, reason string) {
	if r.GetState() == state {
		return
	}
	r.State, r.Reason, r.Since = state, reason, timestamppb.New(p.now)
}
