package backupplan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Skipped is the error of a recovery's entry whose subject exists. It does not fail the job.
const Skipped = "skipped: it already exists"

// Never is the schedule that disables a target's verification or pruning.
const Never = "never"

const (
	// keptJobs is the number of finished jobs that are kept besides those that report a current status.
	// The jobs that the members of a project start are counted separately for each project.
	keptJobs = 200
	// MaxTenantRecords limits the job records of a project's members until the leader deletes the old ones.
	MaxTenantRecords = 2 * keptJobs
	// tenantJobs is the number of manual backups that one project may run on a target at once. They have
	// their own slots, so that a tenant cannot delay a policy.
	tenantJobs = 2
	// RetryPause is the time between the tries of a backup.
	RetryPause = 30 * time.Second
)

// NewJob gives a job its identity, and queues it.
func NewJob(j *argonv1.BackupJob, startedBy string, now time.Time) *argonv1.BackupJob {
	id := catalog.NewID()
	j.Meta = &argonv1.Meta{Id: id, Name: strings.ToLower(id), Created: timestamppb.New(now)}
	j.State, j.StartedBy = record.JobQueued, startedBy
	return j
}

// Next returns the first time after last at which a schedule fires, or the zero time if it never does.
func Next(schedule, zone string, last time.Time) time.Time {
	parsed, err := appplan.ParseSchedule(schedule, zone)
	if err != nil {
		return time.Time{}
	}
	return parsed.Next(last)
}

// Due reports whether a schedule has fired since last. It is also due if last is well in the future,
// because a clock that was once ahead must not suspend backups.
func Due(schedule, zone string, last, now time.Time) bool {
	next := Next(schedule, zone, last)
	return !next.IsZero() && (!next.After(now) || last.Sub(now) > time.Hour)
}

// MayWrite reports whether backups can be stored in a target.
func MayWrite(t *catalogv1.BackupTarget) bool { return t.GetSpec().GetAsOf() == "" }

// MayDelete reports whether backups can be removed from a target.
func MayDelete(t *catalogv1.BackupTarget) bool { return MayWrite(t) && !t.GetSpec().GetAppendOnly() }

// Purpose identifies the jobs that repeat the same work.
type Purpose struct {
	Type                    argonv1.BackupJobType
	Target, Policy, Subject string
	// BackupID is set for the verification of a single backup, so that its result does not hide a failed
	// verification of the whole target.
	BackupID string
}

// PurposeOf returns a job's purpose.
func PurposeOf(j *argonv1.BackupJob) Purpose {
	p := Purpose{Type: j.GetType(), Target: j.GetTarget(), Policy: j.GetPolicy(), Subject: record.FormatSubject(j.GetSubject())}
	if j.GetType() == record.JobVerify && len(j.GetEntries()) > 0 {
		p.BackupID = j.GetEntries()[0].GetBackupId()
	}
	return p
}

// Status summarizes the jobs of one purpose. Each field may be nil.
type Status struct {
	// Active is queued or running. Last is the most recent job that has succeeded or failed.
	Active, Last, LastSuccess *argonv1.BackupJob
}

// Jobs returns all jobs in the order of their creation.
func Jobs(st *catalog.State) []*argonv1.BackupJob {
	return slices.SortedStableFunc(st.BackupJobs.Values(), func(a, b *argonv1.BackupJob) int {
		return cmp.Compare(a.GetMeta().GetCreatedRevision(), b.GetMeta().GetCreatedRevision())
	})
}

// Statuses returns the status of each purpose that has a job. It ignores the jobs of earlier subjects and
// policies of the same names.
func Statuses(st *catalog.State) map[Purpose]Status {
	all := map[Purpose]Status{}
	for _, j := range Jobs(st) {
		s := all[PurposeOf(j)]
		switch {
		case j.GetDryRun():
		case !MatchesID(j.GetSubjectId(), SubjectID(st, j.GetSubject())):
		case !MatchesID(j.GetPolicyId(), catalog.Named(&st.BackupPolicies, j.GetPolicy()).GetMeta().GetId()):
		case record.JobActive(j):
			s.Active = j
		case j.GetState() == record.JobSucceeded:
			s.Last, s.LastSuccess = j, j
		case j.GetState() == record.JobFailed:
			s.Last = j
		}
		all[PurposeOf(j)] = s
	}
	return all
}

// PolicyJobs returns a job for each subject that a policy covers. The jobs have no identity yet.
func PolicyJobs(st *catalog.State, p *catalogv1.BackupPolicy) (jobs []*argonv1.BackupJob) {
	for _, s := range Covered(st, p) {
		jobs = append(jobs, &argonv1.BackupJob{
			Type: record.JobBackup, Target: p.GetSpec().GetTarget(), Policy: p.GetMeta().GetName(), Subject: s,
			SubjectId: SubjectID(st, s), PolicyId: p.GetMeta().GetId(),
			Memory: p.GetSpec().GetMemory() && s.GetKind() == catalog.KindMachine, BytesPerSecond: p.GetSpec().GetBytesPerSecond(),
		})
	}
	return jobs
}

// scheduledPurposes returns the purposes of all jobs that policies and targets start.
func scheduledPurposes(st *catalog.State) (list []Purpose) {
	for p := range st.BackupPolicies.Values() {
		for _, j := range PolicyJobs(st, p) {
			list = append(list, PurposeOf(j))
		}
	}
	for t := range st.BackupTargets.Values() {
		name := t.GetMeta().GetName()
		list = append(list, Purpose{Type: record.JobVerify, Target: name}, Purpose{Type: record.JobPrune, Target: name})
	}
	return list
}

// OldJobs returns the finished jobs whose records are no longer needed.
func OldJobs(st *catalog.State) []*argonv1.BackupJob {
	if st.BackupJobs.Len() <= keptJobs {
		return nil
	}
	statuses, needed := Statuses(st), map[*argonv1.BackupJob]bool{}
	for _, purpose := range scheduledPurposes(st) {
		needed[statuses[purpose].Last], needed[statuses[purpose].LastSuccess] = true, true
	}
	old := slices.DeleteFunc(Jobs(st), func(j *argonv1.BackupJob) bool { return needed[j] || record.JobActive(j) })
	slices.SortStableFunc(old, func(a, b *argonv1.BackupJob) int {
		return cmp.Compare(a.GetMeta().GetRevision(), b.GetMeta().GetRevision())
	})
	byProject := map[string][]*argonv1.BackupJob{}
	for _, j := range old {
		var projectID string // It stays empty for the jobs of admins, policies and removed projects.
		if j.GetRestricted() {
			projectID = st.ProjectByKey(j.GetSubject().GetProject()).GetMeta().GetId()
		}
		byProject[projectID] = append(byProject[projectID], j)
	}
	var excess []*argonv1.BackupJob
	for _, jobs := range byProject {
		excess = append(excess, jobs[:max(0, len(jobs)-keptJobs)]...)
	}
	return excess
}

// slot is a resource of which only limit jobs may hold a unit.
type slot struct {
	name  string
	limit int
}

// slotsOf returns the slots that a job needs, except those of serverSlotsOf.
func slotsOf(st *catalog.State, j *argonv1.BackupJob) []slot {
	// The backups of one subject must not overlap, because their hooks would.
	subject, project := slot{"subject " + record.FormatSubject(j.GetSubject()), 1}, j.GetSubject().GetProject()
	switch pool := poolOf(st, j); {
	case j.GetCancelRequested(), j.GetDryRun():
		return nil
	case j.GetType() == record.JobVerify, j.GetType() == record.JobPrune:
		return []slot{{pool.name, 1}}
	case j.GetType() != record.JobBackup: // A restore never waits.
		return nil
	case j.GetRestricted():
		return []slot{subject, {pool.name + " " + project, tenantJobs}}
	case project == "":
		return []slot{subject, pool}
	default:
		return []slot{subject, pool, pool.shareOf(project)}
	}
}

// serverSlotsOf returns the shares of confined servers that a job needs in addition to its other slots. They are
// expensive to find.
func serverSlotsOf(st *catalog.State, j *argonv1.BackupJob, others []slot) (slots []slot) {
	if pool := poolOf(st, j); j.GetType() == record.JobBackup && slices.Contains(others, pool) {
		for _, id := range confinedServersOf(st, j) {
			slots = append(slots, pool.shareOf("server "+id))
		}
	}
	return slots
}

// poolOf returns the slot that a target's jobs of one type share.
func poolOf(st *catalog.State, j *argonv1.BackupJob) slot {
	limit := catalog.Named(&st.BackupTargets, j.GetTarget()).GetSpec().GetMaxJobs()
	return slot{fmt.Sprint(j.GetType(), " ", j.GetTarget()), max(1, int(limit))}
}

// shareOf returns one owner's half of a pool. Neither the slow hooks of one tenant nor the slow answers of one confined
// server may occupy the whole pool.
func (s slot) shareOf(owner string) slot {
	return slot{s.name + " share of " + owner, (s.limit + 1) / 2}
}

// confinedServersOf returns the confined servers that a backup job may have to wait for.
func confinedServersOf(st *catalog.State, j *argonv1.BackupJob) (ids []string) {
	w, _ := Find(st, j.GetSubject())
	ids = append(ids, w.Machine.GetAssignment().GetServerId())
	for m := range st.InstancesOf(w.App.GetMeta().GetId()) {
		ids = append(ids, m.GetAssignment().GetServerId())
	}
	for _, v := range w.Volumes {
		ids = append(ids, v.GetAttachment().GetServerId())
		for _, r := range v.GetReplicas() {
			ids = append(ids, r.GetServerId())
		}
	}
	for _, i := range w.Images(st) {
		ids = append(ids, images.Sources(st, i)...)
	}
	ids = slices.DeleteFunc(ids, func(id string) bool { return !st.Servers.Has(id) || !record.Confined(st.Servers.Get(id)) })
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}

// Assign returns updated records for the queued jobs that can start, and for the running jobs that need
// another server.
func Assign(st *catalog.State, now time.Time) (assigned []*argonv1.BackupJob) {
	taken, load := map[slot]int{}, map[string]int{}
	full := func(s slot) bool { return taken[s] >= s.limit }
	jobs := Jobs(st)
	for _, state := range []argonv1.BackupJobState{record.JobRunning, record.JobQueued} {
		for _, j := range jobs {
			if j.GetState() != state {
				continue
			}
			queued, slots := state == record.JobQueued, slotsOf(st, j)
			if queued && (awaitsRetry(j, now) || slices.ContainsFunc(slots, full)) {
				continue
			}
			if slots = append(slots, serverSlotsOf(st, j, slots)...); queued && slices.ContainsFunc(slots, full) {
				continue
			}
			for _, s := range slots {
				taken[s]++
			}
			if !mayRunJobs(st, st.Servers.Get(j.GetServerId())) {
				j = proto.CloneOf(j)
				j.State, j.Attempt, j.Started = record.JobRunning, j.GetAttempt()+1, cmp.Or(j.GetStarted(), timestamppb.New(now))
				j.Ended, j.Problem = nil, ""
				if j.ServerId = bestServer(st, j, load); j.GetServerId() != "" {
					assigned = append(assigned, j)
				}
			}
			load[j.GetServerId()]++
		}
	}
	return assigned
}

// awaitsRetry reports whether the previous attempt of a queued job has failed only a moment ago.
func awaitsRetry(j *argonv1.BackupJob, now time.Time) bool {
	return j.GetEnded() != nil && !j.GetCancelRequested() && now.Sub(j.GetEnded().AsTime()).Abs() < RetryPause
}

// mayRunJobs reports whether a server is alive and may hold a repository's key (invariant A3).
func mayRunJobs(st *catalog.State, s *argonv1.Server) bool {
	return s != nil && !record.Confined(s) && placement.Alive(st, s.GetMeta().GetId())
}

// bestServer prefers a server that can read the job's data from its own secondary replicas.
func bestServer(st *catalog.State, j *argonv1.BackupJob, load map[string]int) (id string) {
	var volumes []*catalogv1.Volume
	if w, err := Find(st, j.GetSubject()); err == nil && j.GetType() == record.JobBackup {
		volumes = w.Data()
	}
	mounts := mayMountCephFS(st, j)
	var best []int64
	for s := range st.Servers.Values() {
		if !mayRunJobs(st, s) {
			continue
		}
		if score := append(suitability(s, volumes, mounts), -int64(load[s.GetMeta().GetId()])); slices.Compare(score, best) > 0 {
			id, best = s.GetMeta().GetId(), score
		}
	}
	return id
}

// mayMountCephFS reports whether a job backs up a share in CephFS, or may have to restore one.
func mayMountCephFS(st *catalog.State, j *argonv1.BackupJob) bool {
	w, _ := Find(st, j.GetSubject())
	return w.App.GetSubvolume() != nil ||
		slices.ContainsFunc(j.GetEntries(), func(e *argonv1.BackupJobEntry) bool { return e.GetSubject().GetKind() == catalog.KindShare })
}

// suitability rates a server for reading volumes. The most important criterion comes first.
func suitability(s *argonv1.Server, volumes []*catalogv1.Volume, mountsCephFS bool) []int64 {
	var capable, available, secondary int64
	if mountsCephFS && record.HasCapability(s, record.CapCephFSClient) {
		capable++
	}
	if !s.GetWitness() {
		available += 2
	}
	if s.GetDrain() == nil {
		available++
	}
	id := s.GetMeta().GetId()
	for _, v := range volumes {
		if record.External(v) && driver.HasClient(s) {
			capable++
		}
		local := slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetServerId() == id && record.InSync(r) })
		if local && (v.GetAttachment().GetServerId() != id || len(v.GetReplicas()) == 1) {
			secondary += int64(v.GetSizeBytes())
		}
	}
	return []int64{capable, available, secondary}
}
