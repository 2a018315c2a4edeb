package clusters

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// BackupCluster streams a copy of the catalog. A confined server receives a copy without the
// cluster's keys.
func (s Service) BackupCluster(
	ctx context.Context, _ *argonv1.BackupClusterRequest, to resource.Sender[argonv1.BackupClusterResponse],
) error {
	caller := resource.CallerScope(ctx, s.Env.View.State())
	if caller.Confined() { // Allow one backup per confined server, because each stays on this server's disk until the caller has read it.
		if _, busy := s.Backups.LoadOrStore(caller.ConfinedTo, nil); busy {
			return resource.Errorf(resource.ReasonBusy,
				"copy the catalog: server %s is already receiving a copy: try again when it has finished",
				resource.ServerName(caller.State, caller.ConfinedTo))
		}
		defer s.Backups.Delete(caller.ConfinedTo)
	}
	return s.Env.Members.Backup(ctx, caller.Confined(), func(b []byte) error {
		return to.Send(&argonv1.BackupClusterResponse{Data: b})
	})
}
