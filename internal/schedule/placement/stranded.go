package placement

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Stranded lists the volumes whose replicas must leave a disk but cannot be placed elsewhere. It
// first simulates the moves of replicas that are leaving other disks, and then checks that this
// disk's replicas all fit into the remaining space.
func Stranded(st *catalog.State, serverID, disk string) (stuck []*catalogv1.Volume) {
	trial := moveSimulation{NewLedger(st.Clone()), map[string]bool{}}
	var here []*catalogv1.Volume
	for v := range st.Volumes.Values() {
		leaving := slices.DeleteFunc(slices.Clone(v.GetReplicas()), func(r *argonv1.Replica) bool {
			return record.BeingRemoved(r) || !record.Misplaced(st.Servers.Get(r.GetServerId()), v, r)
		})
		if slices.ContainsFunc(leaving, func(r *argonv1.Replica) bool { return r.GetServerId() == serverID && record.DiskOf(r) == disk }) {
			here = append(here, v)
		} else if len(leaving) > 0 {
			trial.move(v)
		}
	}
	return slices.DeleteFunc(here, trial.move)
}

// moveSimulation simulates replica moves, and completes each move before it starts the next.
// Overlapping moves would give false results, because the data of an unfinished move counts against
// every disk of the target server. Two disks that each had space for half the data would then both
// appear full.
type moveSimulation struct {
	*Ledger
	// cloned is the set of servers whose record and usage data have been copied, so that the
	// simulation can modify them safely.
	cloned map[string]bool
}

// move allocates space for another replica of a volume, and reports whether the replica was placed
// or is not needed.
func (t moveSimulation) move(v *catalogv1.Volume) bool {
	if !driver.Of(v).Replication {
		return false
	}
	want := AdditionalReplicas(t.st, v, 1)
	if len(want.Never) >= int(v.GetDesiredReplicas()) {
		return true
	}
	found, _ := t.PlaceReplicas(want)
	for _, id := range found {
		t.fill(id, v, want.NeedBytes)
	}
	return len(found) > 0
}

func (t moveSimulation) fill(id string, v *catalogv1.Volume, bytes uint64) {
	if !t.cloned[id] {
		t.cloned[id] = true
		t.st.Servers.Put(id, proto.CloneOf(t.st.Servers.Get(id)))
		if usage := t.st.Usage.Get(id); usage != nil {
			t.st.Usage.Put(id, proto.CloneOf(usage))
		}
	}
	s, usage := t.st.Servers.Get(id), t.st.Usage.Get(id)
	if u := record.DiskUsage(usage, DisksOf(t.st, s, usage).Choose(v)); u != nil {
		u.FreeBytes = saturatingSub(u.GetFreeBytes(), bytes)
	}
	s.Used = &argonv1.Resources{DiskBytes: s.GetUsed().GetDiskBytes() + bytes}
	t.touch(id, partStorage)
}
