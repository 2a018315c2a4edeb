package clusterops

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// BackupCluster streams a copy of the catalog. A confined server receives a copy without the
// cluster's keys.
func (s Cluster) BackupCluster(ctx context.Context, _ *argonv1.BackupClusterRequest, to ops.Sender[argonv1.BackupClusterResponse]) error {
	caller := ops.CallerScope(ctx, s.Parts.View.State())
	if caller.Confined() { // Allow one backup per confined server, because each stays on this server's disk until the caller has read it.
		if _, busy := s.Backups.LoadOrStore(caller.ConfinedTo, nil); busy {
			return ops.Errorf(ops.ReasonBusy, "copy the catalog: server %s is already receiving a copy: try again when it has finished", ops.ServerName(caller.State, caller.ConfinedTo))
		}
		defer s.Backups.Delete(caller.ConfinedTo)
	}
	return s.Parts.Members.Backup(ctx, caller.Confined(), func(b []byte) error {
		return to.Send(&argonv1.BackupClusterResponse{Data: b})
	})
}
