package volumes

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

func (s Service) PromoteReplica(ctx context.Context, req *argonv1.PromoteReplicaRequest) (*argonv1.PromoteReplicaResponse, error) {
	var lost string
	var promoted *catalogv1.Volume
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		v, r, err := findPromotable(st, req)
		if err != nil {
			return err
		}
		facts, err := s.Env.Volumes.Inspect(ctx, v, r)
		if err != nil {
			return resource.Errorf(resource.ReasonUnavailable, "inspect replica of %s on server %s: %w",
				resource.Object{Kind: "volume", Name: v.GetMeta().GetName()}, req.GetServer(), err)
		}
		if !facts.Complete {
			return resource.Errorf(resource.ReasonUnsuitable,
				"the replica of %s on server %s is incomplete because a resync never finished or its disk failed: choose another replica",
				resource.Object{Kind: "volume", Name: v.GetMeta().GetName()}, req.GetServer())
		}
		if v.GetRestore() != nil && !record.InSync(r) {
			return resource.Errorf(resource.ReasonUnsuitable,
				"the replica of %s on server %s has missed part of a running restore: restore the backup again instead",
				resource.Object{Kind: "volume", Name: v.GetMeta().GetName()}, req.GetServer())
		}
		lost = describeLoss(v, r, facts)
		promoted = proto.CloneOf(v)
		if err := mirror.Promote(promoted, mirror.Member{ID: r.GetId(), Incarnation: facts.Incarnation}, facts.Sealed,
			s.Env.Now()); err != nil {
			return err
		}
		s.Env.SetChangedBy(ctx, st, promoted.GetMeta())
		txn.Put(promoted)
		if id := v.GetAttachment().GetServerId(); id != "" && !placement.Alive(st, id) {
			txn.WhileLost(id, st.Servers.Get(id).GetMeta().GetRevision())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_WARNING, "volume", promoted.GetMeta().GetId(), req.GetVolume(), "replica-promoted",
		fmt.Sprintf("replica on server %s promoted to the only in-sync replica: %s", req.GetServer(), lost))
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	res := &argonv1.PromoteReplicaResponse{Lost: lost}
	if v := st.Volumes.Get(promoted.GetMeta().GetId()); v != nil {
		res.Volume = apiview.Volume(st, v)
	}
	return res, nil
}

// findPromotable returns the out-of-sync replica that the request wants to make the volume's
// authoritative copy. It fails if the request does not accept data loss or if promotion is
// unnecessary.
func findPromotable(st *catalog.State, req *argonv1.PromoteReplicaRequest) (*catalogv1.Volume, *argonv1.Replica, error) {
	name := req.GetVolume()
	v, ok := resource.ByName(&st.Volumes, name)
	if !ok {
		return nil, nil, resource.NotFound("volume", name)
	}
	server, ok := resource.ByName(&st.Servers, req.GetServer())
	if !ok {
		return nil, nil, resource.NotFound("server", req.GetServer())
	}
	var found *argonv1.Replica
	for _, r := range v.GetReplicas() {
		if r.GetServerId() == server.GetMeta().GetId() && (found == nil || replicaRank(server, r) > replicaRank(server, found)) {
			found = r
		}
	}
	if err := requireCapability(v, driver.Of(v).Replication, "promote replica"); err != nil {
		return nil, nil, err
	}
	a := v.GetAttachment()
	switch {
	case v.GetRemoving():
		return nil, nil, resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", resource.Object{Kind: "volume", Name: name})
	case found == nil || found.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING || record.BeingRemoved(found):
		return nil, nil, resource.Errorf(resource.ReasonUnsuitable,
			"%s has no replica on server %s that could be promoted",
			resource.Object{Kind: "volume", Name: name}, req.GetServer())
	case !req.GetAcceptLoss():
		return nil, nil, resource.Errorf(resource.ReasonWouldLoseData,
			"%s: promoting a replica loses writes that only other replicas have: confirm with --accept-loss",
			resource.Object{Kind: "volume", Name: name})
	case a != nil && placement.Alive(st, a.GetServerId()) &&
		st.VolumeStatus.Get(v.GetMeta().GetId()).GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_SERVING:
		return nil, nil, resource.Errorf(resource.ReasonInUse,
			"%s is being served by server %s and needs no promotion; to promote anyway, first stop the workload that uses it",
			resource.Object{Kind: "volume", Name: name}, resource.ServerName(st, a.GetServerId()))
	}
	// A promotion overrides the promises of the in-sync replicas.
	return v, found, resource.CheckFenced(st, st.Machines.Get(a.GetMachineId()), "promote a replica of volume "+name)
}

// describeLoss describes the writes that are lost by promoting r.
func describeLoss(v *catalogv1.Volume, r *argonv1.Replica, facts resource.ReplicaState) string {
	since := r.GetSince().AsTime().UTC().Format(time.RFC3339)
	switch {
	case record.InSync(r) && r.GetIncarnation() == facts.Incarnation && facts.Sealed <= v.GetEpoch():
		return "nothing: this replica is in sync"
	case record.InSync(r):
		return "writes that were acknowledged but not flushed before its server restarted"
	}
	return fmt.Sprintf("everything written after %s, when this replica left the in-sync set (%s)",
		since, cmp.Or(r.GetReason(), "no reason recorded"))
}
