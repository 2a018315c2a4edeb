package metrics

import (
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// backupState returns a catalog in which the backup of machine web has succeeded and then failed.
func backupState() *catalog.State {
	st, prod := catalog.NewState(), map[string]string{"env": "prod"}
	st.Machines.Put("W", &catalogv1.Machine{Meta: &argonv1.Meta{Name: "web", Labels: prod}})
	st.Machines.Put("T", &catalogv1.Machine{Meta: &argonv1.Meta{Name: "test"}})
	st.BackupTargets.Put("T", &catalogv1.BackupTarget{Meta: &argonv1.Meta{Name: "nas"}, StoredBytes: 9, DamagedBackupIds: []string{"a", "b"}})
	st.BackupPolicies.Put("P", &catalogv1.BackupPolicy{Meta: &argonv1.Meta{Name: "nightly"}, Spec: &argonv1.BackupPolicySpec{Target: "nas", Selector: prod}})
	for n, state := range map[int64]argonv1.BackupJobState{1: record.JobSucceeded, 2: record.JobFailed} {
		st.BackupJobs.Put(state.String(), &argonv1.BackupJob{
			Meta: &argonv1.Meta{CreatedRevision: n}, Type: record.JobBackup, State: state, Target: "nas", Policy: "nightly",
			Subject: &argonv1.BackupSubject{Kind: "machine", Name: "web"}, ReadBytes: 8, UploadedBytes: 3,
			Started: &timestamppb.Timestamp{Seconds: 100 * n}, Ended: &timestamppb.Timestamp{Seconds: 107 * n},
		})
	}
	return st.Relink()
}

func TestBackupMetrics(t *testing.T) {
	s, _, _ := newTestServer(t, false)
	const web = `{kind="machine",name="web",policy="nightly",project="default"} `
	wantLines(t, scrape(t, s), true,
		"argon_backup_last_success_timestamp_seconds"+web+"100",
		"argon_backup_last_failed"+web+"1",
		"argon_backup_last_duration_seconds"+web+"7",
		"argon_backup_last_read_bytes"+web+"8",
		"argon_backup_last_uploaded_bytes"+web+"3",
		`argon_backup_last_success_timestamp_seconds{kind="cluster",name="",policy="nightly",project=""} 0`,
		`argon_backup_jobs{state="failed",type="backup"} 1`,
		`argon_backup_uncovered_subjects 1`,
		`argon_backup_target_damaged_backups{target="nas"} 2`,
		`argon_backup_target_stored_bytes{target="nas"} 9`,
	)
}
