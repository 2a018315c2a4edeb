package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// BackupCluster sends a copy of the catalog; to a server that never votes, one without the cluster's keys.
func (s clusterService) BackupCluster(ctx context.Context, _ *connect.Request[argonv1.BackupClusterRequest], to *connect.ServerStream[argonv1.BackupClusterResponse]) error {
	p, err := s.parts()
	if err != nil {
		return err
	}
	caller := scopeOf(ctx, p.View.State())
	if caller.confined() { // A copy stays on this server's disk for as long as the caller takes to read it.
		if _, busy := s.backups.LoadOrStore(caller.confinedTo, nil); busy {
			return failure(reasonBusy, "copy the catalog: server %s is already receiving a copy", serverName(caller.st, caller.confinedTo))
		}
		defer s.backups.Delete(caller.confinedTo)
	}
	return p.Members.Backup(ctx, caller.confined(), func(b []byte) error {
		return to.Send(&argonv1.BackupClusterResponse{Data: b})
	})
}
