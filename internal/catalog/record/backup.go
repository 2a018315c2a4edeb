package record

import (
	"cmp"
	"path"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The states of a backup job.
const (
	JobQueued    = argonv1.BackupJobState_BACKUP_JOB_STATE_QUEUED
	JobRunning   = argonv1.BackupJobState_BACKUP_JOB_STATE_RUNNING
	JobSucceeded = argonv1.BackupJobState_BACKUP_JOB_STATE_SUCCEEDED
	JobFailed    = argonv1.BackupJobState_BACKUP_JOB_STATE_FAILED
	JobCanceled  = argonv1.BackupJobState_BACKUP_JOB_STATE_CANCELED
)

// The types of backup jobs.
const (
	JobBackup  = argonv1.BackupJobType_BACKUP_JOB_TYPE_BACKUP
	JobRestore = argonv1.BackupJobType_BACKUP_JOB_TYPE_RESTORE
	JobVerify  = argonv1.BackupJobType_BACKUP_JOB_TYPE_VERIFY
	JobPrune   = argonv1.BackupJobType_BACKUP_JOB_TYPE_PRUNE
	JobRecover = argonv1.BackupJobType_BACKUP_JOB_TYPE_RECOVER
	JobDrill   = argonv1.BackupJobType_BACKUP_JOB_TYPE_DRILL
)

// The types of the items in a backup.
const (
	ItemVolume = argonv1.BackupItemType_BACKUP_ITEM_TYPE_VOLUME
	ItemImage  = argonv1.BackupItemType_BACKUP_ITEM_TYPE_IMAGE
	ItemMemory = argonv1.BackupItemType_BACKUP_ITEM_TYPE_MEMORY
	ItemFiles  = argonv1.BackupItemType_BACKUP_ITEM_TYPE_FILES
)

// JobActive reports whether a backup job is queued or running. j may be nil.
func JobActive(j *argonv1.BackupJob) bool {
	return j.GetState() == JobQueued || j.GetState() == JobRunning
}

// FormatSubject returns a backup's subject as "machine/web", "machine/shop/web" if it is not in the
// default project, or "cluster".
func FormatSubject(s *argonv1.BackupSubject) string {
	return path.Join(s.GetKind(), s.GetProject(), s.GetName())
}

// ForBackup reports whether backups, and not a user, manage a snapshot.
func ForBackup(s *argonv1.Snapshot) bool {
	return s.GetBackupJobId() != "" || s.GetBackupTargetId() != ""
}

// OriginalID returns the ID from which the guest-visible identity of a machine, a volume or a
// checkpoint derives. A restore from a backup preserves it.
func OriginalID(r interface {
	Named
	GetOriginalId() string
},
) string {
	return cmp.Or(r.GetOriginalId(), r.GetMeta().GetId())
}
