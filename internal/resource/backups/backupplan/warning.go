package backupplan

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

const (
	// A scheduled backup is overdue if it has not finished when the next one is due, within these bounds.
	minGrace, maxGrace = 5 * time.Minute, 12 * time.Hour
	// manualFailureAge is how long a failed manual backup or drill causes a warning.
	manualFailureAge = 24 * time.Hour
)

// Describe returns a noun phrase for a job, such as "backup of machine/web to target offsite".
func Describe(j *argonv1.BackupJob) string {
	subject := record.FormatSubject(j.GetSubject())
	return map[argonv1.BackupJobType]string{
		record.JobBackup:  "backup of " + subject + " to",
		record.JobRestore: "restore of " + subject + " from",
		record.JobVerify:  "verification of",
		record.JobPrune:   "pruning of",
		record.JobRecover: "recovery of policy " + j.GetPolicy() + " from",
		record.JobDrill:   "drill of policy " + j.GetPolicy() + " from",
	}[j.GetType()] + " target " + j.GetTarget()
}

// Warnings reports failed and overdue jobs, damaged backups and stalled restores.
func Warnings(st *catalog.State, now time.Time) (w []apiview.Warning) {
	scheduled := map[Purpose]bool{}
	for _, purpose := range scheduledPurposes(st) {
		scheduled[purpose] = true
	}
	statuses := Statuses(st)
	for purpose, s := range statuses {
		policy := catalog.Named(&st.BackupPolicies, purpose.Policy)
		if j := s.Last; j.GetState() == record.JobFailed && (scheduled[purpose] || recentManual(st, j, now)) &&
			!superseded(st, statuses, j) {
			w = append(w, jobWarning("backup-failed", j, "failed: "+j.GetResult()))
		}
		if j := s.Active; j != nil && scheduled[purpose] && overdue(policy, j.GetMeta().GetCreated().AsTime(), now) {
			w = append(w, jobWarning("backup-overdue", j, "is overdue: the job is still "+record.FormatEnum(j.GetState())))
		}
	}
	for p := range st.BackupPolicies.Values() {
		if due := NextRun(p); !due.IsZero() && overdue(p, due, now) {
			w = append(w, apiview.About("backup-overdue", p,
				record.Hintf("backup policy %s is overdue: its run of %s has not started",
					p.GetMeta().GetName(), due.Format(time.RFC3339))))
		}
	}
	for t := range st.BackupTargets.Values() {
		if n := len(t.GetDamagedBackupIds()); n > 0 {
			text := fmt.Sprintf("backup target %s has %s: make new backups, verify again, and remove the backups that remain damaged",
				t.GetMeta().GetName(), english.Plural(n, "damaged backup", ""))
			w = append(w, apiview.About("backup-damaged", t, record.Hint(text, resource.Remedy(resource.ActionList, "backup", ""))))
		}
	}
	for v := range st.Volumes.Values() {
		if problem := v.GetRestore().GetProblem(); problem != "" && !v.GetRemoving() {
			w = append(w, apiview.About("restore-stalled", v,
				record.Hintf("the restore of volume %s has stalled: %s", record.QualifiedName(v), problem)))
		}
	}
	slices.SortFunc(w, func(a, b apiview.Warning) int { return cmp.Compare(a.Key, b.Key) })
	return w
}

// jobWarning returns a warning whose key stays the same while successive jobs fail.
func jobWarning(condition string, j *argonv1.BackupJob, text string) apiview.Warning {
	return apiview.Warning{
		Key:  path.Join(condition, record.FormatEnum(j.GetType()), j.GetTarget(), record.FormatSubject(j.GetSubject())),
		Hint: record.Hint(Describe(j)+" "+text, resource.Remedy(resource.ActionShow, catalog.KindBackupJob, j.GetMeta().GetName())),
	}
}

// recentManual reports whether j is a recent drill, or a recent manual backup of a subject that exists.
func recentManual(st *catalog.State, j *argonv1.BackupJob, now time.Time) bool {
	if now.Sub(j.GetEnded().AsTime()).Abs() > manualFailureAge || catalog.Named(&st.BackupTargets, j.GetTarget()) == nil {
		return false
	}
	_, err := Find(st, j.GetSubject())
	return j.GetType() == record.JobDrill || j.GetType() == record.JobBackup && j.GetPolicy() == "" && err == nil
}

// superseded reports whether a policy has done the work of a failed manual job. A manual backup does not
// supersede a policy's failed job, because a recovery ignores manual backups.
func superseded(st *catalog.State, statuses map[Purpose]Status, failed *argonv1.BackupJob) bool {
	if failed.GetPolicy() != "" {
		return false
	}
	purpose := PurposeOf(failed)
	for p := range st.BackupPolicies.Values() {
		purpose.Policy = p.GetMeta().GetName()
		if statuses[purpose].LastSuccess.GetMeta().GetCreatedRevision() > failed.GetMeta().GetCreatedRevision() {
			return true
		}
	}
	return false
}

// NextRun returns the time at which a policy runs next, or the zero time if it is paused.
func NextRun(p *catalogv1.BackupPolicy) time.Time {
	if p.GetSpec().GetPaused() {
		return time.Time{}
	}
	return Next(p.GetSpec().GetSchedule(), p.GetSpec().GetTimeZone(), p.GetScheduled().AsTime())
}

// overdue reports whether a policy's run that was due at the given time should have finished. p may be nil.
func overdue(p *catalogv1.BackupPolicy, due, now time.Time) bool {
	interval := Next(p.GetSpec().GetSchedule(), p.GetSpec().GetTimeZone(), due).Sub(due)
	return p != nil && now.Sub(due) > min(max(interval, minGrace), maxGrace)
}
