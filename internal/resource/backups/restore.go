package backups

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/retention"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	defaultStartTimeout = 5 * time.Minute
	// maxRecoverySubjects keeps a recovery's job record within the size limit of the catalog.
	maxRecoverySubjects = 2000
)

// RestoreBackup starts a restore job.
func (s Service) RestoreBackup(ctx context.Context, req *argonv1.RestoreBackupRequest) (*argonv1.RestoreBackupResponse, error) {
	st, b, err := s.lookUp(ctx, req)
	if err != nil {
		return nil, err
	}
	to, err := destination(ctx, st, b.Backup, req)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(checkDestination(st.In(to.GetProject()), to, req.GetOptions()), checkStorage(st, req.GetOptions())); err != nil {
		return nil, err
	}
	entry, options := entryOf(b.Backup), proto.CloneOf(req.GetOptions())
	entry.DestinationId = backupplan.SubjectID(st, to)
	if name := options.GetNetwork(); name != "" {
		options.Network = tenancy.Network(st.In(to.GetProject()), name).GetMeta().GetId()
	}
	j, err := submit(ctx, s.Env, b.target, &argonv1.BackupJob{
		Type: record.JobRestore, Subject: to, Options: options, Entries: []*argonv1.BackupJobEntry{entry},
	})
	return &argonv1.RestoreBackupResponse{Job: j}, err
}

// destination returns the name and the project that a restore gives to a backup's subject.
func destination(
	ctx context.Context, st *catalog.State, b *argonv1.Backup, req *argonv1.RestoreBackupRequest,
) (*argonv1.BackupSubject, error) {
	from, byID := b.GetSubject(), req.GetName() == b.GetId()
	to := &argonv1.BackupSubject{Kind: from.GetKind(), Name: from.GetName(), Project: from.GetProject()}
	if requested, err := backupplan.ParseSubject(req.GetName(), ""); err == nil {
		to.Name = requested.GetName()
	} else if req.GetOptions().GetReplace() {
		to.Name = currentName(st, b)
	}
	to.Name = cmp.Or(req.GetNewName(), to.GetName())
	project, named := resource.RequestedProject(ctx)
	if named && to.GetKind() != catalog.KindCluster {
		to.Project = project
	}
	p := st.ProjectByKey(from.GetProject())
	reused := p != nil && b.GetClusterId() == st.Cluster.GetId() && b.GetProjectId() != p.GetMeta().GetId()
	if reused && to.GetProject() == from.GetProject() && !(byID && named) { // The name may belong to another tenant.
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"backup %s belongs to an earlier project named %s: specify the backup's ID and the destination project",
			b.GetId(), from.GetProject())
	}
	return to, nil
}

// currentName returns the name of a backup's subject, which may have been renamed since the backup.
func currentName(st *catalog.State, b *argonv1.Backup) string {
	meta := cmp.Or(st.Machines.Get(b.GetSubjectId()).GetMeta(), st.Volumes.Get(b.GetSubjectId()).GetMeta())
	if meta == nil || meta.GetLabels()[backupplan.LabelBackup] == backupplan.Replaced {
		return b.GetSubject().GetName()
	}
	return meta.GetName()
}

// checkDestination rejects options that do not apply to the subject, and a name that is taken.
func checkDestination(st *catalog.State, to *argonv1.BackupSubject, o *argonv1.RestoreOptions) error {
	switch kind := to.GetKind(); {
	case kind == catalog.KindCluster && (to.GetName() != "" || proto.Size(o) > 0):
		return resource.Invalidf("the cluster's configuration is restored without a name or options: " +
			"missing objects are created, and existing ones are kept")
	case kind == catalog.KindCluster:
		return nil
	case kind != catalog.KindMachine && (o.GetLive() || o.GetDiscardMemory()):
		return resource.Invalidf("only a machine can be restored live or without its memory")
	case kind == catalog.KindVolume && (o.GetKeepAddresses() || o.GetStopped() || o.GetNetwork() != ""):
		return resource.Invalidf("a volume has no addresses, network or run state to restore")
	case st.ProjectByKey(to.GetProject()) == nil:
		return resource.Errorf(resource.ReasonNotFound,
			"project %.64q does not exist: create it, or restore into another project", to.GetProject())
	case o.GetNetwork() != "" && tenancy.Network(st, o.GetNetwork()) == nil:
		return resource.NotFound(catalog.KindNetwork, o.GetNetwork())
	}
	_, err := Replaced(st, to, o)
	return err
}

// Replaced returns the workload that a restore replaces, which is empty if the name is free. It returns
// an error if the restore must not use the name.
func Replaced(st *catalog.State, to *argonv1.BackupSubject, o *argonv1.RestoreOptions) (backupplan.Workload, error) {
	is := resource.Object{Kind: to.GetKind(), Name: to.GetName()}
	old, _ := backupplan.Find(st, to)
	if _, err := backupplan.ParseSubject(is.Kind+"/"+is.Name, ""); err != nil || strings.Contains(is.Name, "/") {
		return old, cmp.Or(resource.CheckName(is.Kind, is.Name), err)
	}
	const stopped = argonv1.DesiredState_DESIRED_STATE_STOPPED
	switch {
	case old.Meta == nil && is.Kind != catalog.KindVolume &&
		(catalog.Named(&st.Machines, is.Name) != nil || catalog.Named(&st.Apps, is.Name) != nil):
		return old, resource.AlreadyExists("a workload named", is.Name)
	case old.Meta == nil:
		return old, nil
	case !o.GetReplace():
		return old, resource.Errorf(resource.ReasonExists,
			"%s already exists: restore it under another name with --as, or in place with --replace", is)
	case old.Machine != nil && (old.Machine.GetRun().GetDesired() != stopped || !record.AtRest(old.Machine)):
		return old, resource.Errorf(resource.ReasonRunning, "%s must be stopped before it is replaced", is).
			Suggest(resource.Remedy(resource.ActionStop, is.Kind, is.Name))
	case old.App != nil && old.App.GetDesired() != stopped:
		return old, resource.Errorf(resource.ReasonRunning, "%s must be stopped before it is replaced", is).
			Suggest(resource.Remedy(resource.ActionStop, catalog.KindApp, is.Name))
	}
	return old, resource.CheckUnprotected(is.Kind, old.Meta)
}

func checkStorage(st *catalog.State, o *argonv1.RestoreOptions) error {
	if _, name := driver.Engine(o.GetStore()); name != "" && catalog.Named(&st.Stores, name) == nil {
		return resource.NotFound(catalog.KindStore, name)
	}
	if o.GetReplicas() > resource.MaxReplicas {
		return resource.Invalidf("invalid replica count %d (want 1-%d)", o.GetReplicas(), resource.MaxReplicas)
	}
	return nil
}

// RecoverBackups starts a recovery or a drill.
func (s Service) RecoverBackups(ctx context.Context, req *argonv1.RecoverBackupsRequest) (*argonv1.RecoverBackupsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	t, err := oneTarget(ctx, st, cmp.Or(req.GetTarget(), catalog.Named(&st.BackupPolicies, req.GetPolicy()).GetSpec().GetTarget()))
	if err := cmp.Or(err, checkRecovery(req), checkStorage(st, req.GetOptions())); err != nil {
		return nil, err
	}
	j := &argonv1.BackupJob{Type: record.JobRecover, Target: t.GetMeta().GetName(), Options: req.GetOptions(), DryRun: req.GetDryRun()}
	if req.GetDrill() {
		j.Type, j.StartTimeout = record.JobDrill, durationpb.New(cmp.Or(req.GetStartTimeout().AsDuration(), defaultStartTimeout))
	}
	err = withRepository(ctx, s.Env, t, func(ctx context.Context, r *repo.Repository) error {
		return planRecovery(ctx, r, st, req, j)
	})
	if err == nil && !req.GetDryRun() {
		j, err = submit(ctx, s.Env, t, j)
	}
	return &argonv1.RecoverBackupsResponse{Job: j}, err
}

func checkRecovery(req *argonv1.RecoverBackupsRequest) error {
	switch o := req.GetOptions(); {
	case req.GetDrill() && (o.GetReplace() || o.GetKeepAddresses() || o.GetStopped() || o.GetNetwork() != ""):
		return resource.Invalidf("a drill starts copies on isolated networks, so it cannot replace or stop workloads, " +
			"keep their addresses or use another network")
	case req.GetStartTimeout().AsDuration() < 0, req.GetStartTimeout() != nil && !req.GetDrill():
		return resource.Invalidf("a start timeout must be positive, and applies only to a drill")
	}
	return nil
}

// planRecovery chooses the backups for a job. The policy's latest configuration backup lists its
// subjects, so that workloads that were removed long ago do not return.
func planRecovery(
	ctx context.Context, r *repo.Repository, st *catalog.State, req *argonv1.RecoverBackupsRequest, j *argonv1.BackupJob,
) error {
	all, unreadable, err := r.List(ctx)
	if err != nil {
		return err
	}
	if len(unreadable) > 0 {
		j.Warnings = append(j.Warnings, "ignored the damaged manifest of "+describe.Names(kindBackup, unreadable))
	}
	all = slices.DeleteFunc(all, func(b *argonv1.Backup) bool {
		return req.GetBefore() != nil && b.GetTime().AsTime().After(req.GetBefore().AsTime())
	})
	config, err := latestRun(all, st.Cluster.GetId(), req)
	if err != nil {
		return err
	}
	definition, err := r.Definition(ctx, config)
	if err != nil {
		return fmt.Errorf("%w: recover from an earlier run with --before", err)
	}
	if j.Policy = config.GetPolicy(); !req.GetDrill() {
		j.Entries = append(j.Entries, entryOf(config))
	}
	addEntries(j, definition, slices.DeleteFunc(all, func(b *argonv1.Backup) bool { return b.GetClusterId() != config.GetClusterId() }))
	for _, e := range j.GetEntries() {
		e.DestinationId = backupplan.SubjectID(st, e.GetSubject())
	}
	if limitEntries(st, j); len(j.GetEntries()) == 0 {
		return resource.Errorf(resource.ReasonUnsuitable, "policy %s covered no workload or volume that a drill could check", j.GetPolicy())
	}
	return nil
}

// addEntries adds the latest backup of each covered subject to a job. It ignores manual backups, because
// a tenant can make those, and a recovery restores with the rights of a cluster admin.
func addEntries(j *argonv1.BackupJob, config *catalogv1.BackupDefinition, all []*argonv1.Backup) {
	bySubject, projectIDs := map[string][]*argonv1.Backup{}, map[string]string{"": record.DefaultProject}
	coveredNames := map[string]string{}
	for name, id := range config.GetCoveredIds() {
		if id != "" {
			coveredNames[id] = name
		}
	}
	for _, b := range all {
		name := cmp.Or(coveredNames[b.GetSubjectId()], record.FormatSubject(b.GetSubject()))
		bySubject[name] = append(bySubject[name], b)
	}
	for _, p := range config.GetProjects() {
		projectIDs[p.GetMeta().GetName()] = p.GetMeta().GetId()
	}
	var newerManual []string
	for _, subject := range config.GetCovered() {
		name := record.FormatSubject(subject)
		b := retention.Latest(bySubject[name], func(b *argonv1.Backup) bool {
			sameObject := b.GetSubjectId() == "" || backupplan.MatchesID(config.GetCoveredIds()[name], b.GetSubjectId())
			return sameObject && b.GetPolicy() != "" && b.GetProjectId() == projectIDs[subject.GetProject()]
		})
		if b != nil && slices.ContainsFunc(bySubject[name], func(other *argonv1.Backup) bool {
			return other.GetProjectId() == b.GetProjectId() && other.GetSequence() > b.GetSequence()
		}) {
			newerManual = append(newerManual, name)
		}
		delete(bySubject, name)
		switch {
		case subject.GetKind() == catalog.KindCluster:
		case b == nil:
			j.Entries = append(j.Entries, &argonv1.BackupJobEntry{Subject: subject, Error: "no policy has made a backup of it"})
		case j.GetType() == record.JobDrill && b.GetAdminOnly():
			j.Warnings = append(j.Warnings, "skipped "+name+", which cannot be isolated from its server")
		default:
			entry := entryOf(b)
			entry.Subject = subject // The subject may have been renamed since its last backup.
			j.Entries = append(j.Entries, entry)
		}
	}
	if len(newerManual) > 0 {
		j.Warnings = append(j.Warnings, "ignored the newer manual backups of "+describe.Names("subject", newerManual))
	}
	if len(bySubject) > 0 && j.GetType() == record.JobRecover {
		j.Warnings = append(j.Warnings,
			"the target also has backups of "+describe.Names("subject", slices.Sorted(maps.Keys(bySubject)))+
				", which the policy did not cover")
	}
}

// limitEntries shortens a job that is too large for one record. A recovery omits the subjects that
// exist, so that running it again continues with the rest.
func limitEntries(st *catalog.State, j *argonv1.BackupJob) {
	if len(j.GetEntries()) > maxRecoverySubjects && j.GetType() == record.JobRecover && !j.GetOptions().GetReplace() {
		j.Entries = slices.DeleteFunc(j.Entries, func(e *argonv1.BackupJobEntry) bool {
			w, _ := backupplan.Find(st, e.GetSubject())
			return w.Meta != nil
		})
	}
	if n := len(j.GetEntries()); n > maxRecoverySubjects {
		j.Entries = j.Entries[:maxRecoverySubjects]
		j.Warnings = append(j.Warnings,
			fmt.Sprintf("this job handles only the first %d of %d subjects; another recovery continues with the rest",
				maxRecoverySubjects, n))
	}
}

// latestRun returns the configuration backup of the policy run that a request selects.
func latestRun(all []*argonv1.Backup, ownCluster string, req *argonv1.RecoverBackupsRequest) (*argonv1.Backup, error) {
	runs := slices.DeleteFunc(slices.Clone(all), func(b *argonv1.Backup) bool {
		return b.GetSubject().GetKind() != catalog.KindCluster || b.GetPolicy() == "" ||
			req.GetPolicy() != "" && b.GetPolicy() != req.GetPolicy() ||
			req.GetCluster() != "" && !strings.EqualFold(req.GetCluster(), b.GetClusterId()) && req.GetCluster() != b.GetClusterName()
	})
	if req.GetDrill() && slices.Contains(distinct(runs, (*argonv1.Backup).GetClusterId), ownCluster) {
		runs = slices.DeleteFunc(runs, func(b *argonv1.Backup) bool { return b.GetClusterId() != ownCluster })
	}
	switch policies := distinct(runs, (*argonv1.Backup).GetPolicy); {
	case len(runs) == 0:
		return nil, resource.Errorf(resource.ReasonNotFound, "the target has no matching run of a backup policy").
			Suggest(resource.Remedy(resource.ActionList, kindBackup, ""))
	case len(distinct(runs, (*argonv1.Backup).GetClusterId)) > 1:
		clusters := distinct(runs, (*argonv1.Backup).GetClusterId)
		for i, id := range clusters {
			last := retention.Latest(runs, func(b *argonv1.Backup) bool { return b.GetClusterId() == id })
			clusters[i] = fmt.Sprintf("%.26s (%.63s, last run %s)", id, last.GetClusterName(), last.GetTime().AsTime().Format(time.RFC3339))
		}
		return nil, resource.Invalidf("the target has backups of several clusters: choose one of %s with --from-cluster",
			strings.Join(clusters, ", "))
	case len(policies) > 1:
		return nil, resource.Invalidf("the target has backups of several policies: specify one of %s", strings.Join(policies, ", "))
	}
	return retention.Latest(runs, func(*argonv1.Backup) bool { return true }), nil
}
