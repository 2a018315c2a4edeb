package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops/backupops"
)

// backupHandler implements argonv1connect.BackupServiceHandler.
type backupHandler struct{ api *API }

func (a *API) backupTargets() (backupops.Targets, error) {
	p, err := a.parts()
	return backupops.Targets{Parts: p}, err
}

func (a *API) backupPolicies() (backupops.Policies, error) {
	p, err := a.parts()
	return backupops.Policies{Parts: p}, err
}

func (a *API) backupJobs() (backupops.Jobs, error) {
	p, err := a.parts()
	return backupops.Jobs{Parts: p}, err
}

func (a *API) backupData() (backupops.Data, error) {
	p, err := a.parts()
	return backupops.Data{Parts: p}, err
}

func (a *API) storedBackups() (backupops.Backups, error) {
	p, err := a.parts()
	return backupops.Backups{Parts: p, FileRequests: &a.fileRequests}, err
}

func (h backupHandler) GenerateBackupKey(ctx context.Context, req *connect.Request[argonv1.GenerateBackupKeyRequest]) (*connect.Response[argonv1.GenerateBackupKeyResponse], error) {
	return unary(ctx, req, h.api.backupTargets, backupops.Targets.GenerateBackupKey)
}

func (h backupHandler) CreateBackupTarget(ctx context.Context, req *connect.Request[argonv1.CreateBackupTargetRequest]) (*connect.Response[argonv1.CreateBackupTargetResponse], error) {
	return unary(ctx, req, h.api.backupTargets, backupops.Targets.CreateBackupTarget)
}

func (h backupHandler) ListBackupTargets(ctx context.Context, req *connect.Request[argonv1.ListBackupTargetsRequest]) (*connect.Response[argonv1.ListBackupTargetsResponse], error) {
	return unary(ctx, req, h.api.backupTargets, backupops.Targets.ListBackupTargets)
}

func (h backupHandler) GetBackupTarget(ctx context.Context, req *connect.Request[argonv1.GetBackupTargetRequest]) (*connect.Response[argonv1.GetBackupTargetResponse], error) {
	return unary(ctx, req, h.api.backupTargets, backupops.Targets.GetBackupTarget)
}

func (h backupHandler) SetBackupTarget(ctx context.Context, req *connect.Request[argonv1.SetBackupTargetRequest]) (*connect.Response[argonv1.SetBackupTargetResponse], error) {
	return unary(ctx, req, h.api.backupTargets, backupops.Targets.SetBackupTarget)
}

func (h backupHandler) RemoveBackupTarget(ctx context.Context, req *connect.Request[argonv1.RemoveBackupTargetRequest]) (*connect.Response[argonv1.RemoveBackupTargetResponse], error) {
	return unary(ctx, req, h.api.backupTargets, backupops.Targets.RemoveBackupTarget)
}

func (h backupHandler) CreateBackupPolicy(ctx context.Context, req *connect.Request[argonv1.CreateBackupPolicyRequest]) (*connect.Response[argonv1.CreateBackupPolicyResponse], error) {
	return unary(ctx, req, h.api.backupPolicies, backupops.Policies.CreateBackupPolicy)
}

func (h backupHandler) ListBackupPolicies(ctx context.Context, req *connect.Request[argonv1.ListBackupPoliciesRequest]) (*connect.Response[argonv1.ListBackupPoliciesResponse], error) {
	return unary(ctx, req, h.api.backupPolicies, backupops.Policies.ListBackupPolicies)
}

func (h backupHandler) GetBackupPolicy(ctx context.Context, req *connect.Request[argonv1.GetBackupPolicyRequest]) (*connect.Response[argonv1.GetBackupPolicyResponse], error) {
	return unary(ctx, req, h.api.backupPolicies, backupops.Policies.GetBackupPolicy)
}

func (h backupHandler) SetBackupPolicy(ctx context.Context, req *connect.Request[argonv1.SetBackupPolicyRequest]) (*connect.Response[argonv1.SetBackupPolicyResponse], error) {
	return unary(ctx, req, h.api.backupPolicies, backupops.Policies.SetBackupPolicy)
}

func (h backupHandler) RemoveBackupPolicy(ctx context.Context, req *connect.Request[argonv1.RemoveBackupPolicyRequest]) (*connect.Response[argonv1.RemoveBackupPolicyResponse], error) {
	return unary(ctx, req, h.api.backupPolicies, backupops.Policies.RemoveBackupPolicy)
}

func (h backupHandler) RunBackupPolicy(ctx context.Context, req *connect.Request[argonv1.RunBackupPolicyRequest]) (*connect.Response[argonv1.RunBackupPolicyResponse], error) {
	return unary(ctx, req, h.api.backupPolicies, backupops.Policies.RunBackupPolicy)
}

func (h backupHandler) CreateBackup(ctx context.Context, req *connect.Request[argonv1.CreateBackupRequest]) (*connect.Response[argonv1.CreateBackupResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.CreateBackup)
}

func (h backupHandler) ListBackups(ctx context.Context, req *connect.Request[argonv1.ListBackupsRequest]) (*connect.Response[argonv1.ListBackupsResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.ListBackups)
}

func (h backupHandler) GetBackup(ctx context.Context, req *connect.Request[argonv1.GetBackupRequest]) (*connect.Response[argonv1.GetBackupResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.GetBackup)
}

func (h backupHandler) RemoveBackup(ctx context.Context, req *connect.Request[argonv1.RemoveBackupRequest]) (*connect.Response[argonv1.RemoveBackupResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.RemoveBackup)
}

func (h backupHandler) RestoreBackup(ctx context.Context, req *connect.Request[argonv1.RestoreBackupRequest]) (*connect.Response[argonv1.RestoreBackupResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.RestoreBackup)
}

func (h backupHandler) VerifyBackups(ctx context.Context, req *connect.Request[argonv1.VerifyBackupsRequest]) (*connect.Response[argonv1.VerifyBackupsResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.VerifyBackups)
}

func (h backupHandler) PruneBackups(ctx context.Context, req *connect.Request[argonv1.PruneBackupsRequest]) (*connect.Response[argonv1.PruneBackupsResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.PruneBackups)
}

func (h backupHandler) RecoverBackups(ctx context.Context, req *connect.Request[argonv1.RecoverBackupsRequest]) (*connect.Response[argonv1.RecoverBackupsResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.RecoverBackups)
}

func (h backupHandler) ListBackupFiles(ctx context.Context, req *connect.Request[argonv1.ListBackupFilesRequest]) (*connect.Response[argonv1.ListBackupFilesResponse], error) {
	return unary(ctx, req, h.api.storedBackups, backupops.Backups.ListBackupFiles)
}

func (h backupHandler) ExtractBackupFile(ctx context.Context, req *connect.Request[argonv1.ExtractBackupFileRequest], stream *connect.ServerStream[argonv1.ExtractBackupFileResponse]) error {
	return serverStream(ctx, req, stream, h.api.storedBackups, backupops.Backups.ExtractBackupFile)
}

func (h backupHandler) ListBackupJobs(ctx context.Context, req *connect.Request[argonv1.ListBackupJobsRequest]) (*connect.Response[argonv1.ListBackupJobsResponse], error) {
	return unary(ctx, req, h.api.backupJobs, backupops.Jobs.ListBackupJobs)
}

func (h backupHandler) GetBackupJob(ctx context.Context, req *connect.Request[argonv1.GetBackupJobRequest]) (*connect.Response[argonv1.GetBackupJobResponse], error) {
	return unary(ctx, req, h.api.backupJobs, backupops.Jobs.GetBackupJob)
}

func (h backupHandler) WatchBackupJob(ctx context.Context, req *connect.Request[argonv1.WatchBackupJobRequest], stream *connect.ServerStream[argonv1.WatchBackupJobResponse]) error {
	return serverStream(ctx, req, stream, h.api.backupJobs, backupops.Jobs.WatchBackupJob)
}

func (h backupHandler) CancelBackupJob(ctx context.Context, req *connect.Request[argonv1.CancelBackupJobRequest]) (*connect.Response[argonv1.CancelBackupJobResponse], error) {
	return unary(ctx, req, h.api.backupJobs, backupops.Jobs.CancelBackupJob)
}

func (h backupHandler) MapSnapshot(ctx context.Context, req *connect.Request[argonv1.MapSnapshotRequest]) (*connect.Response[argonv1.MapSnapshotResponse], error) {
	return unary(ctx, req, h.api.backupData, backupops.Data.MapSnapshot)
}

func (h backupHandler) ReadSnapshot(ctx context.Context, req *connect.Request[argonv1.ReadSnapshotRequest]) (*connect.Response[argonv1.ReadSnapshotResponse], error) {
	return unary(ctx, req, h.api.backupData, backupops.Data.ReadSnapshot)
}

func (h backupHandler) MapRestore(ctx context.Context, req *connect.Request[argonv1.MapRestoreRequest]) (*connect.Response[argonv1.MapRestoreResponse], error) {
	return unary(ctx, req, h.api.backupData, backupops.Data.MapRestore)
}

func (h backupHandler) ReadRestore(ctx context.Context, req *connect.Request[argonv1.ReadRestoreRequest]) (*connect.Response[argonv1.ReadRestoreResponse], error) {
	return unary(ctx, req, h.api.backupData, backupops.Data.ReadRestore)
}
