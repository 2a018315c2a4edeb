package backupops

import (
	"context"
	"errors"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// ListBackupFiles lists a directory in a backup.
func (s Backups) ListBackupFiles(ctx context.Context, req *argonv1.ListBackupFilesRequest) (*argonv1.ListBackupFilesResponse, error) {
	_, b, err := s.lookUp(ctx, req)
	if err != nil {
		return nil, err
	}
	_, release, err := Open(ctx, s.Parts, b.target)
	if err != nil {
		return nil, err
	}
	defer release()
	return nil, TargetError(s.Parts, b.target, errors.ErrUnsupported)
}

// ExtractBackupFile streams a file from a backup.
func (s Backups) ExtractBackupFile(context.Context, *argonv1.ExtractBackupFileRequest, ops.Sender[argonv1.ExtractBackupFileResponse]) error {
	return errors.ErrUnsupported
}
