package volumes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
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
		promoted = proto.CloneOf(v)
		if r == nil {
			lost, err = s.promoteFound(ctx, st, promoted, req.GetServer())
		} else {
			lost, err = s.promoteRecorded(ctx, promoted, r, req.GetServer())
		}
		if err != nil {
			return err
		}
		s.Env.SetChangedBy(ctx, st, promoted.GetMeta())
		txn.Put(promoted)
		for m := range st.MachinesOf(v.GetMeta().GetId()) {
			if record.StandbyOf(m) != nil { // Its memory would not match the older data.
				m = proto.CloneOf(m)
				record.Unprotect(m, "a stale replica was promoted", false, s.Env.Now())
				txn.Put(m)
			}
		}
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

// promoteRecorded promotes a replica that the record describes correctly, and describes the loss.
func (s Service) promoteRecorded(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica, server string) (string, error) {
	facts, err := s.Env.Volumes.Inspect(ctx, v, r)
	if err != nil {
		return "", resource.Errorf(resource.ReasonUnavailable, "inspect replica of %s on server %s: %w",
			subject(v.GetMeta()), server, err)
	}
	if !facts.Complete {
		return "", resource.Errorf(resource.ReasonUnsuitable,
			"the replica of %s on server %s is incomplete because a resync never finished or its disk failed: choose another replica",
			subject(v.GetMeta()), server)
	}
	if v.GetRestore() != nil && !record.InSync(r) {
		return "", resource.Errorf(resource.ReasonUnsuitable,
			"the replica of %s on server %s has missed part of a running restore: restore the backup again instead",
			subject(v.GetMeta()), server)
	}
	lost := describeLoss(v, r, facts)
	return lost, mirror.Promote(v, mirror.Member{ID: r.GetId(), Incarnation: facts.Incarnation}, facts.Sealed, s.Env.Now())
}

// promoteFound rebuilds a record from a replica that may be newer than the record, and describes the loss.
func (s Service) promoteFound(ctx context.Context, st *catalog.State, v *catalogv1.Volume, server string) (string, error) {
	if wasMovingTo(v, server) {
		driver.AssumeMoved(v, s.Env.Now())
		v.Recovery.Obstacle = nil // The store rebuilds the rest.
		return "any data that the move had not copied", nil
	}
	survey := TakeInventory(ctx, s.Env, st).survey(v)
	elsewhere := func(r mirror.Report) bool { return resource.ServerName(st, r.ServerID) != server }
	source, ok := newestComplete(slices.DeleteFunc(slices.Clone(survey.Reports), elsewhere))
	if !ok || record.External(v) && !filledBeforeRecovery(v, source) {
		return "", resource.Errorf(resource.ReasonUnsuitable, "server %s is down, or has no complete replica of %s",
			server, subject(v.GetMeta()))
	}
	if record.External(v) { // The volume has moved to the mirror since.
		v.Move, v.DesiredReplicas = &argonv1.VolumeMove{Store: driver.MirrorName}, cmp.Or(v.GetDesiredReplicas(), resource.DefaultReplicas)
		driver.CompleteMove(v, s.Env.Now())
	}
	mirror.BeginRecovery(v)
	notes := survey.Rebuild(v, source, s.Env.Now())
	v.Epoch++ // A primary may still be waiting for the old in-sync set.
	return strings.Join(slices.Insert(notes, 0, "any writes that only other replicas have"), "; "), nil
}

// filledBeforeRecovery reports whether a replica is not merely the target of a move that started after the recovery.
func filledBeforeRecovery(v *catalogv1.Volume, r mirror.Report) bool {
	return r.GetRosterGeneration() != 0 && r.GetRosterGeneration() < v.GetHistoryId()
}

// wasMovingTo reports whether a volume was moving to the named store when its restored record was saved.
func wasMovingTo(v *catalogv1.Volume, store string) bool {
	return v.GetRecovery() != nil && v.GetMove().GetStore() == store && record.RBDImageIn(v, store) != nil
}

// findPromotable returns the out-of-sync replica that the request wants to make the volume's
// authoritative copy. It fails if the request does not accept data loss or if promotion is
// unnecessary. The replica is nil if a recovery of the catalog may have left it out of the record.
func findPromotable(st *catalog.State, req *argonv1.PromoteReplicaRequest) (*catalogv1.Volume, *argonv1.Replica, error) {
	name := req.GetVolume()
	v, ok := resource.ByName(&st.Volumes, name)
	if !ok {
		return nil, nil, resource.NotFound("volume", name)
	}
	server, ok := resource.ByName(&st.Servers, req.GetServer())
	if !ok && !wasMovingTo(v, req.GetServer()) {
		return nil, nil, resource.NotFound("server", req.GetServer())
	}
	var found *argonv1.Replica
	for _, r := range v.GetReplicas() {
		if r.GetServerId() == server.GetMeta().GetId() && (found == nil || replicaRank(server, r) > replicaRank(server, found)) {
			found = r
		}
	}
	mayHaveMoved := record.External(v) && record.PredatesRecovery(st.Cluster, v.GetMeta().GetId())
	if err := requireCapability(v, driver.Of(v).Replication || mayHaveMoved, "promote replica"); err != nil {
		return nil, nil, err
	}
	a := v.GetAttachment()
	if v.GetRecovery() != nil || mayHaveMoved {
		found = nil
	}
	recovered := v.GetRecovery() != nil || mayHaveMoved || v.GetRecoveredFrom() != 0
	switch {
	case v.GetRemoving():
		return nil, nil, resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", subject(v.GetMeta()))
	case v.GetRecovery() != nil && holdsSuspendedMemory(st, v):
		return nil, nil, resource.Errorf(resource.ReasonUnsuitable, "%s cannot be promoted: %s", subject(v.GetMeta()), staleMemory)
	case found == nil && !recovered || found.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING || record.BeingRemoved(found):
		return nil, nil, resource.Errorf(resource.ReasonUnsuitable,
			"%s has no replica on server %s that could be promoted", subject(v.GetMeta()), req.GetServer())
	case !req.GetAcceptLoss():
		return nil, nil, resource.Errorf(resource.ReasonWouldLoseData,
			"%s: promoting a replica loses writes that only other replicas have: confirm with --accept-loss", subject(v.GetMeta()))
	case a != nil && placement.Alive(st, a.GetServerId()) &&
		st.VolumeStatus.Get(v.GetMeta().GetId()).GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_SERVING:
		return nil, nil, resource.Errorf(resource.ReasonInUse,
			"%s is being served by server %s and needs no promotion; to promote anyway, first stop the workload that uses it",
			subject(v.GetMeta()), resource.ServerName(st, a.GetServerId()))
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
