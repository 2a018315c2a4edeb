package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/backups"
)

// backupHandler implements argonv1connect.BackupServiceHandler.
type backupHandler struct{ api *API }

func (a *API) backupTargets() (backups.Targets, error) {
	env, err := a.env()
	return backups.Targets{Env: env}, err
}

func (a *API) backupPolicies() (backups.Policies, error) {
	env, err := a.env()
	return backups.Policies{Env: env}, err
}

func (a *API) backupJobs() (backups.Jobs, error) {
	env, err := a.env()
	return backups.Jobs{Env: env}, err
}

func (a *API) backupData() (backups.Data, error) {
	env, err := a.env()
	return backups.Data{Env: env}, err
}

func (a *API) storedBackups() (backups.Service, error) {
	env, err := a.env()
	return backups.Service{Env: env, FileRequests: &a.fileRequests}, err
}

func (h backupHandler) GenerateBackupKey(ctx context.Context, req *argonv1.GenerateBackupKeyRequest) (*argonv1.GenerateBackupKeyResponse, error) {
	return unary(ctx, req, h.api.backupTargets, backups.Targets.GenerateBackupKey)
}

func (h backupHandler) CreateBackupTarget(ctx context.Context, req *argonv1.CreateBackupTargetRequest) (*argonv1.CreateBackupTargetResponse, error) {
	return unary(ctx, req, h.api.backupTargets, backups.Targets.CreateBackupTarget)
}

func (h backupHandler) ListBackupTargets(ctx context.Context, req *argonv1.ListBackupTargetsRequest) (*argonv1.ListBackupTargetsResponse, error) {
	return unary(ctx, req, h.api.backupTargets, backups.Targets.ListBackupTargets)
}

func (h backupHandler) GetBackupTarget(ctx context.Context, req *argonv1.GetBackupTargetRequest) (*argonv1.GetBackupTargetResponse, error) {
	return unary(ctx, req, h.api.backupTargets, backups.Targets.GetBackupTarget)
}

func (h backupHandler) SetBackupTarget(ctx context.Context, req *argonv1.SetBackupTargetRequest) (*argonv1.SetBackupTargetResponse, error) {
	return unary(ctx, req, h.api.backupTargets, backups.Targets.SetBackupTarget)
}

func (h backupHandler) RemoveBackupTarget(ctx context.Context, req *argonv1.RemoveBackupTargetRequest) (*argonv1.RemoveBackupTargetResponse, error) {
	return unary(ctx, req, h.api.backupTargets, backups.Targets.RemoveBackupTarget)
}

func (h backupHandler) CreateBackupPolicy(ctx context.Context, req *argonv1.CreateBackupPolicyRequest) (*argonv1.CreateBackupPolicyResponse, error) {
	return unary(ctx, req, h.api.backupPolicies, backups.Policies.CreateBackupPolicy)
}

func (h backupHandler) ListBackupPolicies(ctx context.Context, req *argonv1.ListBackupPoliciesRequest) (*argonv1.ListBackupPoliciesResponse, error) {
	return unary(ctx, req, h.api.backupPolicies, backups.Policies.ListBackupPolicies)
}

func (h backupHandler) GetBackupPolicy(ctx context.Context, req *argonv1.GetBackupPolicyRequest) (*argonv1.GetBackupPolicyResponse, error) {
	return unary(ctx, req, h.api.backupPolicies, backups.Policies.GetBackupPolicy)
}

func (h backupHandler) SetBackupPolicy(ctx context.Context, req *argonv1.SetBackupPolicyRequest) (*argonv1.SetBackupPolicyResponse, error) {
	return unary(ctx, req, h.api.backupPolicies, backups.Policies.SetBackupPolicy)
}

func (h backupHandler) RemoveBackupPolicy(ctx context.Context, req *argonv1.RemoveBackupPolicyRequest) (*argonv1.RemoveBackupPolicyResponse, error) {
	return unary(ctx, req, h.api.backupPolicies, backups.Policies.RemoveBackupPolicy)
}

func (h backupHandler) RunBackupPolicy(ctx context.Context, req *argonv1.RunBackupPolicyRequest) (*argonv1.RunBackupPolicyResponse, error) {
	return unary(ctx, req, h.api.backupPolicies, backups.Policies.RunBackupPolicy)
}

func (h backupHandler) CreateBackup(ctx context.Context, req *argonv1.CreateBackupRequest) (*argonv1.CreateBackupResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.CreateBackup)
}

func (h backupHandler) ListBackups(ctx context.Context, req *argonv1.ListBackupsRequest) (*argonv1.ListBackupsResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.ListBackups)
}

func (h backupHandler) GetBackup(ctx context.Context, req *argonv1.GetBackupRequest) (*argonv1.GetBackupResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.GetBackup)
}

func (h backupHandler) RemoveBackup(ctx context.Context, req *argonv1.RemoveBackupRequest) (*argonv1.RemoveBackupResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.RemoveBackup)
}

func (h backupHandler) RestoreBackup(ctx context.Context, req *argonv1.RestoreBackupRequest) (*argonv1.RestoreBackupResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.RestoreBackup)
}

func (h backupHandler) VerifyBackups(ctx context.Context, req *argonv1.VerifyBackupsRequest) (*argonv1.VerifyBackupsResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.VerifyBackups)
}

func (h backupHandler) PruneBackups(ctx context.Context, req *argonv1.PruneBackupsRequest) (*argonv1.PruneBackupsResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.PruneBackups)
}

func (h backupHandler) RecoverBackups(ctx context.Context, req *argonv1.RecoverBackupsRequest) (*argonv1.RecoverBackupsResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.RecoverBackups)
}

func (h backupHandler) ListBackupFiles(ctx context.Context, req *argonv1.ListBackupFilesRequest) (*argonv1.ListBackupFilesResponse, error) {
	return unary(ctx, req, h.api.storedBackups, backups.Service.ListBackupFiles)
}

func (h backupHandler) ExtractBackupFile(ctx context.Context, req *argonv1.ExtractBackupFileRequest, stream *connect.ServerStream[argonv1.ExtractBackupFileResponse]) error {
	return serverStream(ctx, req, stream, h.api.storedBackups, backups.Service.ExtractBackupFile)
}

func (h backupHandler) ListBackupJobs(ctx context.Context, req *argonv1.ListBackupJobsRequest) (*argonv1.ListBackupJobsResponse, error) {
	return unary(ctx, req, h.api.backupJobs, backups.Jobs.ListBackupJobs)
}

func (h backupHandler) GetBackupJob(ctx context.Context, req *argonv1.GetBackupJobRequest) (*argonv1.GetBackupJobResponse, error) {
	return unary(ctx, req, h.api.backupJobs, backups.Jobs.GetBackupJob)
}

func (h backupHandler) WatchBackupJob(ctx context.Context, req *argonv1.WatchBackupJobRequest, stream *connect.ServerStream[argonv1.WatchBackupJobResponse]) error {
	return serverStream(ctx, req, stream, h.api.backupJobs, backups.Jobs.WatchBackupJob)
}

func (h backupHandler) CancelBackupJob(ctx context.Context, req *argonv1.CancelBackupJobRequest) (*argonv1.CancelBackupJobResponse, error) {
	return unary(ctx, req, h.api.backupJobs, backups.Jobs.CancelBackupJob)
}

func (h backupHandler) MapSnapshot(ctx context.Context, req *argonv1.MapSnapshotRequest) (*argonv1.MapSnapshotResponse, error) {
	return unary(ctx, req, h.api.backupData, backups.Data.MapSnapshot)
}

func (h backupHandler) ReadSnapshot(ctx context.Context, req *argonv1.ReadSnapshotRequest) (*argonv1.ReadSnapshotResponse, error) {
	return unary(ctx, req, h.api.backupData, backups.Data.ReadSnapshot)
}

func (h backupHandler) MapRestore(ctx context.Context, req *argonv1.MapRestoreRequest) (*argonv1.MapRestoreResponse, error) {
	return unary(ctx, req, h.api.backupData, backups.Data.MapRestore)
}

func (h backupHandler) ReadRestore(ctx context.Context, req *argonv1.ReadRestoreRequest) (*argonv1.ReadRestoreResponse, error) {
	return unary(ctx, req, h.api.backupData, backups.Data.ReadRestore)
}
