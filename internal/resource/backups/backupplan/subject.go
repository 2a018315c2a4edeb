// Package backupplan holds the pure decisions about backups: what a subject consists of, what a policy
// covers, which jobs are due, where they run, and what deserves a warning. It does no I/O. Package
// backups has the API operations, and package backupjob runs the jobs.
package backupplan

import (
	"cmp"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/backup/retention"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	// LabelBackup with the value Exclude hides an object from policies. A workload's volume with this
	// label is left out of every backup, and is restored empty.
	LabelBackup, Exclude = schema.BackupLabel, "exclude"
	// Replaced is the value of LabelBackup on a volume that a restore has replaced. Policies skip the
	// volume only while no workload uses it.
	Replaced = schema.Replaced
)

// Excluded reports whether a record is excluded from backups.
func Excluded(r record.Named) bool { return r.GetMeta().GetLabels()[LabelBackup] == Exclude }

// ParseSubject is the inverse of record.FormatSubject. If the text names no project, the subject is in
// the project with the given key.
func ParseSubject(text, project string) (*argonv1.BackupSubject, error) {
	if text == catalog.KindCluster {
		return &argonv1.BackupSubject{Kind: text}, nil
	}
	kind, name, _ := strings.Cut(text, "/")
	if in, rest, qualified := strings.Cut(name, "/"); qualified {
		project, name = record.ProjectKey(in), rest
	}
	if kind == "vm" {
		kind = catalog.KindMachine
	}
	if !slices.Contains([]string{catalog.KindMachine, catalog.KindApp, catalog.KindShare, catalog.KindVolume}, kind) || name == "" {
		return nil, resource.Invalidf("invalid backup subject %.80q (want machine/NAME, app/NAME, share/NAME, "+
			"volume/NAME or cluster)", text)
	}
	return &argonv1.BackupSubject{Kind: kind, Name: name, Project: project}, resource.CheckName(kind, name)
}

// Workload holds the records that make up a subject. All fields are empty for the cluster.
type Workload struct {
	Meta    *argonv1.Meta
	Machine *catalogv1.Machine
	App     *catalogv1.App
	Volumes []*catalogv1.Volume
}

// Find returns the records of a subject.
func Find(st *catalog.State, s *argonv1.BackupSubject) (w Workload, err error) {
	switch s.GetKind() {
	case catalog.KindCluster:
		return w, nil
	case catalog.KindMachine:
		if m := catalog.NamedIn(&st.Machines, s.GetProject(), s.GetName()); m != nil && m.GetInstanceOf() == nil {
			w = OfMachine(st, m)
		}
	case catalog.KindApp, catalog.KindShare:
		app := catalog.NamedIn(&st.Apps, s.GetProject(), s.GetName())
		if app != nil && record.AppNoun(app) == s.GetKind() && !isMount(app) {
			w = Workload{Meta: app.GetMeta(), App: app, Volumes: appVolumes(st, app)}
			if app.GetSubvolume() != nil { // The volume holds only the file server's list of NFS clients.
				w.Volumes = nil
			}
		}
	case catalog.KindVolume:
		if v := catalog.NamedIn(&st.Volumes, s.GetProject(), s.GetName()); v != nil && isUserVolume(v) {
			w = Workload{Meta: v.GetMeta(), Volumes: []*catalogv1.Volume{v}}
		}
	}
	if w.Meta == nil {
		return w, resource.NotFound(s.GetKind(), s.GetName())
	}
	return w, nil
}

// SubjectID returns the ID of the object that has a subject's name, or "" if there is none.
func SubjectID(st *catalog.State, s *argonv1.BackupSubject) string {
	return st.IDOfName(catalog.StoredAs(s.GetKind()), s.GetProject(), s.GetName())
}

// SourceOf returns the records that a backup job reads. It never returns a later object of the same name.
func SourceOf(st *catalog.State, j *argonv1.BackupJob) (Workload, error) {
	s := j.GetSubject()
	if !MatchesID(j.GetSubjectId(), SubjectID(st, s)) {
		return Workload{}, resource.Errorf(resource.ReasonNotFound, "%s was removed or replaced", record.FormatSubject(s))
	}
	return Find(st, s)
}

// MatchesID reports whether a job or a backup has recorded the given ID. The records of earlier versions
// have no IDs, and match every ID.
func MatchesID(recorded, id string) bool { return recorded == "" || recorded == id }

// madeBy reports whether a policy, and not an earlier policy of the same name, has made a backup.
func madeBy(b *argonv1.Backup, policy *argonv1.Meta) bool {
	if b.GetPolicyId() != "" {
		return b.GetPolicyId() == policy.GetId()
	}
	return b.GetPolicy() == policy.GetName() && !b.GetTime().AsTime().Before(policy.GetCreated().AsTime())
}

// OfMachine returns a machine with its disks.
func OfMachine(st *catalog.State, m *catalogv1.Machine) Workload {
	w := Workload{Meta: m.GetMeta(), Machine: m}
	for _, id := range record.DesiredDisks(m) {
		if v := st.Volumes.Get(id); v != nil {
			w.Volumes = append(w.Volumes, v)
		}
	}
	return w
}

func isMount(app *catalogv1.App) bool { return record.ServerMount(app.GetSpec().GetTemplate()) != nil }

func isUserVolume(v *catalogv1.Volume) bool {
	return !v.GetRemoving() && v.GetCheckpointId() == "" && v.GetBackupJobId() == "" && v.GetTemporaryFor() == nil
}

// Data returns the volumes whose content a backup stores.
func (w Workload) Data() []*catalogv1.Volume {
	return slices.DeleteFunc(slices.Clone(w.Volumes), func(v *catalogv1.Volume) bool { return Excluded(v) && v.GetMeta() != w.Meta })
}

// Spec returns the spec of the machine or of the app's instances, or nil.
func (w Workload) Spec() *argonv1.MachineSpec {
	return cmp.Or(w.Machine.GetSpec(), w.App.GetSpec().GetTemplate())
}

// RollbackTarget returns the last working revision of an app whose update is incomplete, or nil. The current revision
// may never work, so a backup of it alone could not bring the app back.
func RollbackTarget(app *catalogv1.App) []*argonv1.AppRevision {
	if i := appplan.RollbackTarget(app); i >= 0 && app.GetUnverified() && !app.GetHistory()[i].GetUnverified() {
		return app.GetHistory()[i : i+1]
	}
	return nil
}

// Specs returns a workload's current spec, followed by those of the given revisions.
func Specs(current *argonv1.MachineSpec, history []*argonv1.AppRevision) []*argonv1.MachineSpec {
	specs := []*argonv1.MachineSpec{current}
	for _, r := range history {
		specs = append(specs, r.GetSpec().GetTemplate())
	}
	return specs
}

// Images returns the images that a backup of the workload contains.
func (w Workload) Images(st *catalog.State) (list []*catalogv1.Image) {
	for _, spec := range Specs(w.Spec(), RollbackTarget(w.App)) {
		for _, id := range st.ImagesToRun(&catalogv1.Machine{Meta: w.Meta, Spec: spec}) {
			if i := st.Images.Get(id); i != nil && !slices.Contains(list, i) {
				list = append(list, i)
			}
		}
	}
	return list
}

// AdminOnly reports whether only a cluster admin may access the workload's backups.
func (w Workload) AdminOnly(st *catalog.State) bool {
	return w.Meta == nil || tenancy.Reserved(st, w.App) != "" ||
		slices.ContainsFunc(w.Volumes, func(v *catalogv1.Volume) bool { return tenancy.Reserved(st, v) != "" })
}

// Check returns an error if the workload cannot be backed up.
func (w Workload) Check() error {
	for _, v := range w.Data() {
		if !driver.Of(v).Snapshots {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s is in the local store, which has no snapshots: give it the label %s=%s to back up its workload without it",
				resource.Object{Kind: catalog.KindVolume, Name: v.GetMeta().GetName()}, LabelBackup, Exclude)
		}
	}
	return nil
}

// candidate is a subject that a policy can select.
type candidate struct {
	subject *argonv1.BackupSubject
	labels  map[string]string
}

// candidates returns all machines, apps and shares, and the volumes that belong to none of them.
func candidates(st *catalog.State) (list []candidate) {
	const removed = argonv1.DesiredState_DESIRED_STATE_REMOVED
	owned, matches := map[*catalogv1.Volume]bool{}, mountMatches{}
	add := func(kind string, r record.Named, wanted bool, volumes []*catalogv1.Volume) {
		for _, v := range volumes {
			owned[v] = true
		}
		if meta := r.GetMeta(); wanted && !Excluded(r) && !InDrill(st, meta.GetProject()) {
			list = append(list, candidate{
				&argonv1.BackupSubject{Kind: kind, Name: meta.GetName(), Project: meta.GetProject()}, meta.GetLabels(),
			})
		}
	}
	for m := range st.Machines.Values() {
		if m.GetInstanceOf() == nil {
			add(catalog.KindMachine, m, m.GetRun().GetDesired() != removed, OfMachine(st, m).Volumes)
		}
	}
	for app := range st.Apps.Values() {
		wanted := app.GetDesired() != removed && !isMount(app) && app.GetSubvolume().GetBackupJobId() == ""
		add(record.AppNoun(app), app, wanted, matches.notSeenBefore(st, app))
	}
	for v := range st.Volumes.Values() {
		add(catalog.KindVolume, v, isUserVolume(v) && !owned[v] && v.GetMeta().GetLabels()[LabelBackup] != Replaced, nil)
	}
	return list
}

// InDrill reports whether the project with the given key belongs to a drill.
func InDrill(st *catalog.State, project string) bool {
	return project != "" && st.ProjectByKey(project).GetDrillJobId() != ""
}

func (c candidate) selectedBy(p *catalogv1.BackupPolicy) bool {
	return resource.HasLabels(c.labels, p.GetSpec().GetSelector()) &&
		resource.MatchesAny(record.ProjectName(c.subject.GetProject()), p.GetSpec().GetProjects())
}

// Covered returns the subjects that a policy selects. The first is the cluster's configuration.
func Covered(st *catalog.State, p *catalogv1.BackupPolicy) []*argonv1.BackupSubject {
	list := []*argonv1.BackupSubject{{Kind: catalog.KindCluster}}
	for _, c := range candidates(st) {
		if c.selectedBy(p) {
			list = append(list, c.subject)
		}
	}
	return list
}

// Uncovered returns the subjects that no active policy selects, except those that are excluded.
func Uncovered(st *catalog.State) (list []*argonv1.BackupSubject) {
	policies := slices.Collect(st.BackupPolicies.Values())
	for _, c := range candidates(st) {
		if !slices.ContainsFunc(policies, func(p *catalogv1.BackupPolicy) bool { return !p.GetSpec().GetPaused() && c.selectedBy(p) }) {
			list = append(list, c.subject)
		}
	}
	return list
}

// InUse reports whether a restore is reading a backup.
func InUse(st *catalog.State, backupID string) bool {
	for j := range st.BackupJobs.Values() {
		reads := slices.ContainsFunc(j.GetEntries(), func(e *argonv1.BackupJobEntry) bool { return e.GetBackupId() == backupID })
		if reads && record.JobActive(j) && j.GetType() != record.JobVerify {
			return true
		}
	}
	for v := range st.Volumes.Values() {
		if v.GetRestore().GetBackupId() == backupID && !v.GetRemoving() {
			return true
		}
	}
	return false
}

// Expired returns the IDs of the backups in a target that this cluster's policies no longer keep.
func Expired(st *catalog.State, t *catalogv1.BackupTarget, all []*argonv1.Backup, now time.Time) (ids []string) {
	for p := range st.BackupPolicies.Values() {
		spec := p.GetSpec()
		zone, err := time.LoadLocation(spec.GetTimeZone())
		if err != nil || spec.GetPaused() || spec.GetTarget() != t.GetMeta().GetName() {
			continue
		}
		own := slices.DeleteFunc(slices.Clone(all), func(b *argonv1.Backup) bool {
			return b.GetClusterId() != st.Cluster.GetId() || !madeBy(b, p.GetMeta())
		})
		// A restored policy may keep less than the policy that made these backups, until an operator has changed it.
		recovered := st.Cluster.GetRecovered().AsTime()
		restored := p.GetMeta().GetLastChange().GetTime().AsTime().Before(recovered)
		own = slices.DeleteFunc(own, func(b *argonv1.Backup) bool { return restored && b.GetTime().AsTime().Before(recovered) })
		for _, b := range retention.Expired(own, spec.GetKeep(), zone, t.GetDamagedBackupIds()) {
			if !b.GetLockedUntil().AsTime().After(now) && !InUse(st, b.GetId()) {
				ids = append(ids, b.GetId())
			}
		}
	}
	return ids
}
