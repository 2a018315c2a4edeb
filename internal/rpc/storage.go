package rpc

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// This file: where volumes may lie.

// SetVolume implements the service.
func (s volumeService) SetVolume(ctx context.Context, req *connect.Request[argonv1.SetVolumeRequest]) (*connect.Response[argonv1.SetVolumeResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	id, err := p.changeVolumes(ctx, req.Msg, func(st *catalog.State, v *argonv1.Volume, others drafts) error {
		if err := setLabels("volume", v.GetMeta(), req.Msg.GetLabels(), req.Msg.GetRemoveLabels()); err != nil {
			return err
		}
		setProtection(v.GetMeta(), req.Msg.DeletionProtection)
		replicas := cmp.Or(req.Msg.GetReplicas(), v.GetDesiredReplicas())
		setsOthers := req.Msg.DeletionProtection != nil || req.Msg.GetReplicas() != 0 || len(req.Msg.GetLabels())+len(req.Msg.GetRemoveLabels()) > 0
		if req.Msg.GetStorage() == nil && setsOthers {
			return setReplicas(st, v, replicas)
		}
		if err := recordReplicas(v, replicas); err != nil {
			return err
		}
		return planStorage(st, v, req.Msg.GetStorage(), others)
	})
	if err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	v := st.Volumes.Get(id)
	return answer(&argonv1.SetVolumeResponse{Volume: volumeView(st, v), Warnings: replicaWarnings(st, v)}, nil)
}

// setStorage says where a volume may lie, unless too few servers could have it then.
func setStorage(st *catalog.State, v *argonv1.Volume, want *argonv1.Storage) error {
	if v.Storage = nil; proto.Size(want) == 0 {
		return nil
	}
	is, suit, classes := resource{"volume", v.GetMeta().GetName()}, 0, map[string]bool{"": true}
	for s := range st.Servers.Values() {
		for _, d := range s.GetDisks() {
			classes[d.GetClass()] = true
		}
		if record.HasRole(s, record.RoleStore) && record.MayHold(s, want) && record.AnyDisk(s, func(d *argonv1.Disk) bool { return record.Takes(d, want) }) {
			suit++
		}
	}
	switch {
	case !classes[want.GetClass()]:
		return invalid("%s: no disk is of class %.60q: see `argon disk ls`", is, want.GetClass())
	case suit < int(v.GetDesiredReplicas()):
		return failure(reasonNoRoom, "%s needs %s with those labels and a disk of that class, and has %d: see `argon disk ls`",
			is, english.Plural(int(v.GetDesiredReplicas()), "server", ""), suit)
	}
	v.Storage = want
	return mirrored(v, "it can't be told where to lie")
}

// planStorage changes where a volume may lie, unless it could not get there. Its heirs are put among the others.
func planStorage(st *catalog.State, v *argonv1.Volume, want *argonv1.Storage, others drafts) error {
	was := v.GetStorage().GetServerLabels()
	if err := setStorage(st, v, want); err != nil {
		return err
	}
	is, after := resource{"volume", v.GetMeta().GetName()}, st.Clone()
	for _, heir := range heirs(st, v) {
		next, own := inherited(heir.GetStorage(), was, want.GetServerLabels())
		if own != "" {
			return failure(reasonUnsuitable, "%s: volume %s has its data, and is to stay on %s: change that first, or remove it", is, heir.GetMeta().GetName(), own)
		}
		if maps.Equal(next.GetServerLabels(), heir.GetStorage().GetServerLabels()) {
			continue
		}
		if err := setStorage(st, others.of(heir), next); err != nil {
			return fmt.Errorf("%s takes along what was made of it: %w", is, err)
		}
		after.Volumes.Put(heir.GetMeta().GetId(), others.of(heir))
	}
	if why := heldByClones(after, v); why != "" {
		return failure(reasonInUse, "%s: %s", is, why)
	}
	return nil
}

// heirs are the volumes that have a volume's data: its clones, theirs, and the memory of their checkpoints.
func heirs(st *catalog.State, v *argonv1.Volume) (found []*argonv1.Volume) {
	id := v.GetMeta().GetId()
	for c := range st.CheckpointsWith(id) {
		if memory := st.Volumes.Get(c.GetMemoryVolumeId()); memory != nil && c.GetMemoryVolumeId() != id && !memory.GetRemoving() {
			found = append(found, memory)
		}
	}
	for _, clone := range placement.Clones(st, id, 0) {
		found = append(append(found, clone), heirs(st, clone)...)
	}
	return found
}

// inherited is where an heir may lie when a volume's labels change. It loses none: it may have been given them for
// its own sake. own is a label of its own that a new one contradicts.
func inherited(has *argonv1.Storage, was, now map[string]string) (next *argonv1.Storage, own string) {
	next = &argonv1.Storage{ServerLabels: map[string]string{}}
	proto.Merge(next, has)
	for _, key := range slices.Sorted(maps.Keys(now)) {
		switch value, ok := next.GetServerLabels()[key]; {
		case !ok || value == was[key]:
			next.ServerLabels[key] = now[key]
		case value != now[key] && was[key] != now[key]:
			return nil, key + "=" + value
		}
	}
	return next, ""
}

// heldByClones tells of a replica that has to leave and never will by itself; empty: there is none.
func heldByClones(st *catalog.State, v *argonv1.Volume) string {
	for _, r := range v.GetReplicas() {
		if clones := placement.HeldBy(st, v, r); len(clones) > 0 {
			return fmt.Sprintf("replica %d can't leave disk %s of server %s, as %s based on it there: move those first with `argon volume set`, or `argon volume flatten` them",
				r.GetId(), record.DiskOf(r), serverName(st, r.GetServerId()), areBased(clones))
		}
	}
	return ""
}

// placeAdvice tells of a replica that is still where it may not stay; empty: none is.
func placeAdvice(st *catalog.State, v *argonv1.Volume) string {
	if why := heldByClones(st, v); why != "" {
		return why
	}
	for _, r := range record.InSyncSet(v) {
		if record.Misplaced(st.Servers.Get(r.GetServerId()), v, r) {
			return leavesWhen(st, r)
		}
	}
	return ""
}

func leavesWhen(st *catalog.State, r *argonv1.Replica) string {
	return fmt.Sprintf("replica %d leaves disk %s of server %s as soon as another is made where it may lie", r.GetId(), record.DiskOf(r), serverName(st, r.GetServerId()))
}

// placeWarnings tell of data on a server without its labels, and of a move that waits for an operator. Any other
// move is no cause for alarm.
func placeWarnings(st *catalog.State, v *argonv1.Volume) []string {
	why := heldByClones(st, v)
	for _, r := range v.GetReplicas() {
		if s := st.Servers.Get(r.GetServerId()); why == "" && s != nil && !record.BeingRemoved(r) && !record.MayHold(s, v.GetStorage()) {
			why = leavesWhen(st, r)
		}
	}
	if why == "" {
		return nil
	}
	return []string{fmt.Sprintf("volume %s lies where it may not: %s", v.GetMeta().GetName(), why)}
}
