package resource

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// CheckRenamable returns an error if a machine or a volume has an active backup job, which refers to it
// by name.
func CheckRenamable(st *catalog.State, kind string, meta *argonv1.Meta) error {
	for j := range st.BackupJobs.Values() {
		s := j.GetSubject()
		isSubject := s.GetKind() == kind && s.GetProject() == meta.GetProject() && s.GetName() == meta.GetName()
		if isSubject && j.GetType() == record.JobBackup && record.JobActive(j) {
			return Errorf(ReasonBusy, "rename %s %s: a backup is in progress: wait for it, or cancel it", kind, meta.GetName()).
				Suggest(Remedy(ActionShow, catalog.KindBackupJob, j.GetMeta().GetName()))
		}
	}
	return nil
}
