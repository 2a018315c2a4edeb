package backupplan

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func testState() *catalog.State {
	st := resourcetest.NewState("a", "b", "c")
	st.Cluster = &argonv1.Cluster{Id: "here"}
	st.BackupTargets.Put("t", &catalogv1.BackupTarget{Meta: meta("t"), Spec: &argonv1.BackupTargetSpec{MaxJobs: 2}})
	return st
}

func meta(name string) *argonv1.Meta { return &argonv1.Meta{Id: name, Name: name} }

// at returns a time on the first day of the tests.
func at(hour int) time.Time { return time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC) }

func putPolicy(st *catalog.State, spec *argonv1.BackupPolicySpec) *catalogv1.BackupPolicy {
	spec.Target, spec.Schedule = "t", "0 2 * * *"
	p := &catalogv1.BackupPolicy{Meta: meta("nightly"), Spec: spec, Scheduled: timestamppb.New(at(2))}
	st.BackupPolicies.Put("nightly", p)
	return p
}

func putJob(st *catalog.State, volume string, state argonv1.BackupJobState) *argonv1.BackupJob {
	j := NewJob(&argonv1.BackupJob{Type: record.JobBackup, Target: "t", Policy: "nightly", Subject: &argonv1.BackupSubject{Kind: "volume", Name: volume}}, "", at(2))
	j.State, j.Meta.CreatedRevision = state, int64(st.BackupJobs.Len()+1)
	st.BackupJobs.Put(j.GetMeta().GetId(), j)
	return j
}

func expect[T any](t *testing.T, list []T, format func(T) string, want string) {
	t.Helper()
	var got []string
	for _, v := range list {
		got = append(got, format(v))
	}
	if strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCoverage(t *testing.T) {
	st, prod := testState(), map[string]string{"env": "prod"}
	for _, name := range []string{"disk", "shared", "alone"} {
		resourcetest.PutVolume(st, name, "a")
	}
	resourcetest.PutVolume(st, "scratch", "a").Meta.Labels = map[string]string{LabelBackup: Exclude}
	resourcetest.PutVolume(st, "staged", "a").BackupJobId = "job"
	st.Machines.Put("vm", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "vm", Name: "vm", Labels: prod}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"disk"}}})
	mounts := []*argonv1.AppVolume{{Name: "shared"}}
	st.Apps.Put("init", &catalogv1.App{Meta: meta("init"), Spec: &argonv1.AppSpec{Job: &argonv1.Job{Tasks: 1}, Volumes: mounts}})
	st.Apps.Put("web", &catalogv1.App{Meta: meta("web"), Spec: &argonv1.AppSpec{Instances: new(uint32(1)), Volumes: mounts}})
	p := putPolicy(st, &argonv1.BackupPolicySpec{Selector: prod})

	expect(t, Covered(st, p), record.FormatSubject, "cluster machine/vm")
	expect(t, Uncovered(st), record.FormatSubject, "app/init app/web volume/alone")
	expect(t, []string{"init", "web"}, func(app string) string { return fmt.Sprint(resource.NamesOf(appVolumes(st, st.Apps.Get(app)))) }, "[] [shared]")
	p.Spec.Paused = true
	expect(t, Uncovered(st)[:1], record.FormatSubject, "machine/vm")
}

func TestAssign(t *testing.T) {
	st := testState()
	resourcetest.PutVolume(st, "db", "a", "c").Attachment = &argonv1.Attachment{ServerId: "a", MachineId: "vm"}
	for _, volume := range []string{"db", "db", "second", "third"} {
		putJob(st, volume, record.JobQueued)
	}
	commit := func(j *argonv1.BackupJob) string {
		st.BackupJobs.Put(j.GetMeta().GetId(), j)
		return fmt.Sprintf("%s@%s#%d", j.GetSubject().GetName(), j.GetServerId(), j.GetAttempt())
	}
	expect(t, Assign(st, at(2)), commit, "db@c#1 second@a#1")
	expect(t, Assign(st, at(2)), commit, "")

	st.Leases.Delete("c")
	resourcetest.Demote(st, "a")
	st.Servers.Get("a").Roles = []argonv1.Role{record.RoleStore}
	expect(t, Assign(st, at(2)), commit, "db@b#2 second@b#2")
}

func TestConfinedServerCannotHoldAllSlots(t *testing.T) {
	st := testState()
	resourcetest.Demote(st, "c")
	st.Servers.Get("c").Roles = []argonv1.Role{record.RoleStore}
	for _, v := range [][2]string{{"slow1", "c"}, {"slow2", "c"}, {"other", "b"}} {
		resourcetest.PutVolume(st, v[0], "a", v[1])
		putJob(st, v[0], record.JobQueued)
	}
	expect(t, Assign(st, at(2)), func(j *argonv1.BackupJob) string { return j.GetSubject().GetName() }, "slow1 other")
}

func TestJobWaitsForAConfinedServerOnlyIfNoOtherHasItsImage(t *testing.T) {
	st := testState()
	resourcetest.Demote(st, "c")
	st.Servers.Get("c").Roles = []argonv1.Role{record.RoleStore}
	st.Apps.Put("web", &catalogv1.App{
		Meta: &argonv1.Meta{Id: "web", Name: "web"},
		Spec: &argonv1.AppSpec{Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "i"}}},
	})
	job := &argonv1.BackupJob{Subject: &argonv1.BackupSubject{Kind: catalog.KindApp, Name: "web"}}
	for ready, want := range map[bool]string{false: "c", true: ""} {
		st.Images.Put("i", &catalogv1.Image{
			Meta: &argonv1.Meta{Id: "i"}, Copies: []*argonv1.ImageCopy{{ServerId: "c", Ready: true}, {ServerId: "a", Ready: ready}},
		})
		expect(t, confinedServersOf(st, job), func(id string) string { return id }, want)
	}
}

func TestJobWaitsForRetryWithoutSlots(t *testing.T) {
	st := testState()
	putJob(st, "broken", record.JobQueued).Ended = timestamppb.New(at(2))
	putJob(st, "second", record.JobQueued)
	putJob(st, "third", record.JobQueued)
	name := func(j *argonv1.BackupJob) string { return j.GetSubject().GetName() }
	expect(t, Assign(st, at(2)), name, "second third")
	expect(t, Assign(st, at(2).Add(RetryPause)), name, "broken second")
	expect(t, Assign(st, at(1)), name, "broken second") // The leader's clock is behind.
}

func TestDue(t *testing.T) {
	for name, tc := range map[string]struct {
		schedule string
		now      time.Time
		want     bool
	}{
		"before the next run":        {"0 2 * * *", at(25), false},
		"at the next run":            {"0 2 * * *", at(26), true},
		"slightly slower clock":      {"0 2 * * *", at(2).Add(-time.Minute), false},
		"the clock was a year ahead": {"0 2 * * *", at(2).AddDate(-1, 0, 0), true},
		"never":                      {Never, at(1000), false},
	} {
		if got := Due(tc.schedule, "", at(2), tc.now); got != tc.want {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

func TestWarnings(t *testing.T) {
	st, key := testState(), func(w apiview.Warning) string { return w.Key }
	resourcetest.PutVolume(st, "db", "a")
	putPolicy(st, &argonv1.BackupPolicySpec{})
	j := putJob(st, "db", record.JobRunning)
	expect(t, Warnings(st, at(13)), key, "")
	expect(t, Warnings(st, at(15)), key, "backup-overdue/backup/t/volume/db")

	j.State = record.JobFailed
	for range 2 * keptJobs {
		putJob(st, "removed", record.JobFailed)
	}
	expect(t, Warnings(st, at(15)), key, "backup-failed/backup/t/volume/db")
	if old := OldJobs(st); len(old) != keptJobs || slices.Contains(old, j) {
		t.Errorf("%d jobs are old, want %d without the one that causes a warning", len(old), keptJobs)
	}
	putJob(st, "db", record.JobSucceeded).Policy = "" // A recovery would ignore this manual backup.
	expect(t, Warnings(st, at(15)), key, "backup-failed/backup/t/volume/db")
	putJob(st, "db", record.JobSucceeded)
	expect(t, Warnings(st, at(15)), key, "")
	expect(t, Warnings(st, at(39)), key, "backup-overdue/nightly")
}

func TestExpired(t *testing.T) {
	st := testState()
	putPolicy(st, &argonv1.BackupPolicySpec{Keep: &argonv1.BackupRetention{Last: 1}})
	resourcetest.PutVolume(st, "db", "a").Restore = &argonv1.VolumeRestore{BackupId: "in-use"}
	var all []*argonv1.Backup
	for i, id := range []string{"foreign", "foreign-too", "manual", "locked", "in-use", "old", "latest"} {
		all = append(all, &argonv1.Backup{Id: id, ClusterId: "here", Policy: "nightly", Sequence: uint64(i)})
	}
	all[0].ClusterId, all[1].ClusterId, all[2].Policy, all[3].LockedUntil = "there", "there", "", timestamppb.New(at(3))
	expect(t, Expired(st, st.BackupTargets.Get("t"), all, at(2)), strings.ToLower, "old")
	st.Cluster.Recovered = timestamppb.New(at(1)) // The policy may be out of date.
	expect(t, Expired(st, st.BackupTargets.Get("t"), all, at(2)), strings.ToLower, "")
}

func TestVolumesOfAbsentInstances(t *testing.T) {
	st := testState()
	for _, name := range []string{"db-1", "db-12", "db-2", "db-old", "db-1-0a1b2c3d", "db-12345678"} {
		resourcetest.PutVolume(st, name, "a")
	}
	st.Volumes.Get("db-2").Meta.Labels = map[string]string{LabelBackup: Replaced}
	st.Machines.Put("vm", &catalogv1.Machine{Meta: meta("vm"), Spec: &argonv1.MachineSpec{VolumeIds: []string{"db-2"}}})
	app := &catalogv1.App{Meta: meta("db"), Spec: &argonv1.AppSpec{Volumes: []*argonv1.AppVolume{{Name: "db-{instance}"}}}}
	expect(t, resource.NamesOf(appVolumes(st, app)), strings.ToLower, "db-1 db-12")
	expect(t, resource.NamesOf(OfMachine(st, st.Machines.Get("vm")).Data()), strings.ToLower, "db-2")
}

func TestOneProjectLeavesSlots(t *testing.T) {
	st := testState()
	for i, project := range []string{"shop", "shop", "lab"} {
		putJob(st, strconv.Itoa(i), record.JobQueued).Subject.Project = project
	}
	expect(t, Assign(st, at(2)), func(j *argonv1.BackupJob) string { return j.GetSubject().GetProject() }, "shop lab")
}

func TestEachVolumeHasOneOwner(t *testing.T) {
	st := testState()
	for _, name := range []string{"db-1", "db-2", "db-3", "db-2024"} {
		resourcetest.PutVolume(st, name, "a")
	}
	perInstance := []*argonv1.AppVolume{{Name: "db-{instance}"}}
	for name, spec := range map[string]*argonv1.AppSpec{
		"cleanup": {Job: &argonv1.Job{Tasks: 1}, Volumes: perInstance},
		"report":  {Job: &argonv1.Job{Tasks: 1}, Volumes: []*argonv1.AppVolume{{Name: "db-2024"}}},
		"db":      {Instances: new(uint32(1)), Volumes: perInstance},
		"other":   {Instances: new(uint32(1)), Volumes: []*argonv1.AppVolume{{Name: "db-3"}}},
	} {
		st.Apps.Put(name, &catalogv1.App{Meta: meta(name), Spec: spec})
	}
	volumes := func(app string) string { return fmt.Sprint(resource.NamesOf(appVolumes(st, st.Apps.Get(app)))) }
	expect(t, []string{"cleanup", "db", "other", "report"}, volumes, "[] [db-1 db-2] [db-3] [db-2024]")
}

func TestPartialVerificationKeepsWarning(t *testing.T) {
	st := testState()
	whole, partial := putJob(st, "", record.JobFailed), putJob(st, "", record.JobSucceeded)
	for _, j := range []*argonv1.BackupJob{whole, partial} {
		j.Type, j.Policy, j.Subject = record.JobVerify, "", nil
	}
	partial.Entries = []*argonv1.BackupJobEntry{{BackupId: "intact"}}
	expect(t, Warnings(st, at(3)), func(w apiview.Warning) string { return w.Key }, "backup-failed/verify/t")
}

func TestTenantJobsDisplaceNoOthers(t *testing.T) {
	st := testState()
	putJob(st, "db", record.JobFailed)
	for range keptJobs + 1 {
		putJob(st, "db", record.JobSucceeded).Restricted = true
	}
	if old := OldJobs(st); len(old) != 1 || !old[0].GetRestricted() {
		t.Errorf("got the old jobs %v, want one job of the tenant", old)
	}
}
