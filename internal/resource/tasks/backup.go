package tasks

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
)

// This file shows backup jobs as tasks. A job's record already has its progress and its outcome.

// fromJob returns the task of a job, which has the same name.
func fromJob(j *argonv1.BackupJob) *argonv1.Task {
	s := j.GetSubject()
	subject := cmp.Or(strings.TrimSpace(s.GetKind()+" "+s.GetName()), "target "+j.GetTarget())
	t := &argonv1.Task{
		Meta: proto.CloneOf(j.GetMeta()), Kind: catalog.KindBackupJob, SubjectId: j.GetMeta().GetId(), SubjectName: j.GetMeta().GetName(),
		Description: fmt.Sprintf("Run a %s job for %s", record.FormatEnum(j.GetType()), subject),
		InProject:   s.GetName() != "", StartedBy: j.GetStartedBy(), State: running, Progress: j.GetProgress(), Cancelable: true,
	}
	t.Meta.Project = s.GetProject()
	outcomes := map[argonv1.BackupJobState]argonv1.TaskState{
		argonv1.BackupJobState_BACKUP_JOB_STATE_SUCCEEDED: succeeded,
		argonv1.BackupJobState_BACKUP_JOB_STATE_FAILED:    failed,
		argonv1.BackupJobState_BACKUP_JOB_STATE_CANCELED:  canceled,
	}
	if outcome, ended := outcomes[j.GetState()]; ended {
		t.Ended = j.GetEnded()
		end(t, outcome, j.GetResult())
	} else if j.GetProblem() != "" {
		setProgress(t, j.GetProblem(), 0, 0)
	}
	return t
}

func cancelJob(ctx context.Context, env *resource.Env, name string) (*argonv1.CancelTaskResponse, error) {
	res, err := backups.Jobs{Env: env}.CancelBackupJob(ctx, &argonv1.CancelBackupJobRequest{Name: name})
	if err != nil {
		return nil, err
	}
	return &argonv1.CancelTaskResponse{Task: fromJob(res.GetJob())}, nil
}
