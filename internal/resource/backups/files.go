package backups

import (
	"context"
	"errors"
	"io/fs"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/browse"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/resource"
)

// These limits bound the memory and the time that hostile file systems can cost a server.
const (
	maxFileRequests           = 4
	maxFileRequestsPerProject = 2
	fileIdleTimeout           = 10 * time.Minute
	fileTimeout               = 24 * time.Hour
)

// ListBackupFiles lists a directory in a backup.
func (s Service) ListBackupFiles(
	ctx context.Context, req *argonv1.ListBackupFilesRequest,
) (res *argonv1.ListBackupFilesResponse, err error) {
	err = s.readFiles(ctx, req, fileIdleTimeout, func(ctx context.Context, r *repo.Repository, b *argonv1.Backup) (err error) {
		res, err = browse.List(ctx, r, b, req)
		return err
	})
	return res, err
}

// ExtractBackupFile streams a file from a backup, or a directory as a tar archive.
func (s Service) ExtractBackupFile(
	ctx context.Context, req *argonv1.ExtractBackupFileRequest, stream resource.Sender[argonv1.ExtractBackupFileResponse],
) error {
	if req.GetPath() == "" {
		return resource.Invalidf("specify the path to extract")
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(fileIdleTimeout, func() { cancel(fileTimeoutError(fileIdleTimeout)) })
	defer idle.Stop()
	return s.readFiles(ctx, req, fileTimeout, func(ctx context.Context, r *repo.Repository, b *argonv1.Backup) error {
		return browse.Extract(ctx, r, b, req, func(res *argonv1.ExtractBackupFileResponse) error {
			idle.Reset(fileIdleTimeout)
			return stream.Send(res)
		})
	})
}

func fileTimeoutError(timeout time.Duration) error {
	return resource.Errorf(resource.ReasonTimeout, "reading files from the backup timed out after %v", timeout)
}

// readFiles calls read with the requested backup, and converts its error to an API error.
func (s Service) readFiles(
	ctx context.Context, req backupRequest, timeout time.Duration,
	read func(context.Context, *repo.Repository, *argonv1.Backup) error,
) error {
	_, b, err := s.lookUp(ctx, req)
	if err != nil {
		return err
	}
	for key, limit := range map[string]int{"all": maxFileRequests, "project/" + b.GetSubject().GetProject(): maxFileRequestsPerProject} {
		if !s.FileRequests.Acquire(key, 1, limit) {
			return resource.Errorf(resource.ReasonBusy,
				"%d requests are already reading files from backups on this server: try again later", limit)
		}
		defer s.FileRequests.Release(key, 1)
	}
	r, release, err := Open(ctx, s.Env, b.target)
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fileTimeoutError(timeout))
	defer cancel()
	switch err = read(ctx, r, b.Backup); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, repo.ErrDamaged):
		return TargetError(s.Env, b.target, err)
	case errors.Is(err, browse.ErrAmbiguous):
		return resource.Errorf(resource.ReasonInvalid, "%w", err)
	case errors.Is(err, fs.ErrNotExist):
		return resource.Errorf(resource.ReasonNotFound, "%w", err)
	}
	return resource.Errorf(resource.ReasonUnsuitable, "backup %s: %w", b.GetId(), err)
}
