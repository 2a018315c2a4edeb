package driver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// This file decides, from the state of a volume's replicas, whether the volume can be used and on
// which servers.

// Created implements Driver. It does not wait for replicas on servers that are down.
func (replicaStore) Created(st *catalog.State, v *catalogv1.Volume) bool {
	pending := func(r *argonv1.Replica) bool { return record.BeingCreated(r) && alive(st, r.GetServerId()) }
	return !slices.ContainsFunc(v.GetReplicas(), pending)
}

// Unavailable implements Driver.
func (replicaStore) Unavailable(st *catalog.State, v *catalogv1.Volume) string {
	switch {
	case v.GetRecovery().GetObstacle() != nil:
		return "is unavailable: " + v.GetRecovery().GetObstacle().GetText()
	case v.GetRecovery() != nil:
		return record.AwaitsRecovery
	case !record.AnyInSync(v):
		return "has no replica in sync"
	case !slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return record.InSync(r) && alive(st, r.GetServerId()) }):
		return "is in sync only on servers that are down"
	}
	return ""
}

// StartBlocker implements Driver.
func (replicaStore) StartBlocker(st *catalog.State, v *catalogv1.Volume) string {
	if v.GetRecovery() != nil {
		return recoveryBlocker(v)
	}
	if awaitsReplica(st, v) {
		return fmt.Sprintf("volume %s is still being created", v.GetMeta().GetName())
	}
	set := record.InSyncSet(v)
	var away []string
	for _, r := range set {
		if !alive(st, r.GetServerId()) {
			away = append(away, serverName(st, r.GetServerId()))
		}
	}
	name := v.GetMeta().GetName()
	switch {
	case v.GetRemoving():
		return fmt.Sprintf("volume %s is being removed", name)
	case len(set) == 0 && v.GetEpoch() == 0:
		return fmt.Sprintf("volume %s is still being created", name)
	case len(set) == 0:
		return record.NoInSyncReplica(v)
	case len(away) == len(set):
		return fmt.Sprintf("volume %s is in sync only on %s, which is down: start that server", name, strings.Join(away, ", "))
	}
	return ""
}

// recoveryAdvice describes why a volume's record has not been rebuilt yet.
func recoveryAdvice(v *catalogv1.Volume) *argonv1.Hint {
	return cmp.Or(proto.CloneOf(v.GetRecovery().GetObstacle()), record.Hint("it "+record.AwaitsRecovery))
}

func recoveryBlocker(v *catalogv1.Volume) string {
	return fmt.Sprintf("volume %s is unavailable: %s", v.GetMeta().GetName(), recoveryAdvice(v).GetText())
}

// awaitsReplica reports whether the first attachment of a volume should wait for a replica that is
// still being created. The attachment waits if the replica's server is alive and already has the
// volume's base. Such a replica is created quickly, and attaching the volume first would delay its
// creation. The attachment does not wait for a server that is still fetching the image, provided
// that another replica is in sync.
func awaitsReplica(st *catalog.State, v *catalogv1.Volume) bool {
	if v.GetEpoch() != 0 {
		return false
	}
	from := lineage.BaseServers(st, v)
	return slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		atHand := v.GetBase() == nil || slices.Contains(from, r.GetServerId())
		return record.BeingCreated(r) && alive(st, r.GetServerId()) && atHand
	})
}

// AttachBlocker implements Driver.
func (replicaStore) AttachBlocker(st *catalog.State, v *catalogv1.Volume, serverID string) string {
	name := v.GetMeta().GetName()
	if v.GetRecovery() != nil {
		return recoveryBlocker(v)
	}
	if !record.AnyInSync(v) {
		return fmt.Sprintf("volume %s has no in-sync replica yet", name)
	}
	if home := Home(v); home != "" && home != serverID {
		return fmt.Sprintf("volume %s is local to server %s and can only be attached there", name, st.Servers.Get(home).GetMeta().GetName())
	}
	return ""
}

// MaintenanceServer implements Driver. It chooses the live server with the lowest-numbered in-sync
// replica, unless a move needs a server with a Ceph client.
func (replicaStore) MaintenanceServer(st *catalog.State, v *catalogv1.Volume) string {
	if v.GetMove() != nil {
		return v.GetMaintenanceServerId()
	}
	var best *argonv1.Replica
	for _, r := range v.GetReplicas() {
		if record.InSync(r) && alive(st, r.GetServerId()) && (best == nil || r.GetId() < best.GetId()) {
			best = r
		}
	}
	return best.GetServerId()
}
