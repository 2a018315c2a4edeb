package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

var (
	subjectLabels = []string{"policy", "project", "kind", "name"}

	backupLastSuccess = desc("argon_backup_last_success_timestamp_seconds",
		"Start time of a subject's last successful backup, or 0 if there is none.", subjectLabels...)
	backupLastFailed = desc("argon_backup_last_failed", "1 if a subject's last backup failed.", subjectLabels...)
	backupDuration   = desc("argon_backup_last_duration_seconds", "Duration of a subject's last successful backup.", subjectLabels...)
	backupRead       = desc("argon_backup_last_read_bytes", "Data that a subject's last successful backup read.", subjectLabels...)
	backupUploaded   = desc("argon_backup_last_uploaded_bytes",
		"Size of the chunks that a subject's last successful backup uploaded.", subjectLabels...)
	backupJobs      = desc("argon_backup_jobs", "Number of backup job records by type and state.", "type", "state")
	backupUncovered = desc("argon_backup_uncovered_subjects", "Number of workloads and standalone volumes that no active policy covers.")
	targetDamaged   = desc("argon_backup_target_damaged_backups", "Number of backups in which verification has found damage.", "target")
	targetStored    = desc("argon_backup_target_stored_bytes", "Size of all chunks in a target after the last prune.", "target")

	backupDescs = []*prometheus.Desc{
		backupLastSuccess, backupLastFailed, backupDuration, backupRead, backupUploaded, backupJobs, backupUncovered,
		targetDamaged, targetStored,
	}
)

// collectBackups reports the state of backups from the catalog. It does not contact any target.
func collectBackups(out chan<- prometheus.Metric, st *catalog.State) {
	out <- gauge(backupUncovered, len(backupplan.Uncovered(st)))
	for t := range st.BackupTargets.Values() {
		out <- gauge(targetDamaged, len(t.GetDamagedBackupIds()), t.GetMeta().GetName())
		out <- gauge(targetStored, t.GetStoredBytes(), t.GetMeta().GetName())
	}
	statuses := backupplan.Statuses(st)
	for p := range st.BackupPolicies.Values() {
		for _, j := range backupplan.PolicyJobs(st, p) {
			collectSubject(out, j.GetPolicy(), j.GetSubject(), statuses[backupplan.PurposeOf(j)])
		}
	}
	jobs := map[[2]string]int{}
	for j := range st.BackupJobs.Values() {
		jobs[[2]string{record.FormatEnum(j.GetType()), record.FormatEnum(j.GetState())}]++
	}
	for labels, n := range jobs {
		out <- gauge(backupJobs, n, labels[:]...)
	}
}

func collectSubject(out chan<- prometheus.Metric, policy string, s *argonv1.BackupSubject, status backupplan.Status) {
	project, failed := "", 0
	if s.GetKind() != catalog.KindCluster {
		project = record.ProjectName(s.GetProject())
	}
	if status.Last.GetState() == record.JobFailed {
		failed = 1
	}
	labels, j := []string{policy, project, s.GetKind(), s.GetName()}, status.LastSuccess
	out <- gauge(backupLastFailed, failed, labels...)
	out <- gauge(backupLastSuccess, j.GetStarted().GetSeconds(), labels...)
	if j != nil {
		out <- gauge(backupDuration, j.GetEnded().AsTime().Sub(j.GetStarted().AsTime()).Seconds(), labels...)
		out <- gauge(backupRead, j.GetReadBytes(), labels...)
		out <- gauge(backupUploaded, j.GetUploadedBytes(), labels...)
	}
}
