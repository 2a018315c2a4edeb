package backupjob

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

// A subject is restored in three steps. Its networks, images and secrets are created if they are missing.
// Its volumes are staged: created under temporary names, and filled by their primaries. One transaction
// then names the volumes and creates or replaces the workload, so a failed restore changes no workload.

const (
	// parallelRestores is the number of subjects that a recovery restores at once.
	parallelRestores = 8
	// stallLimit is how long a staged volume may make no progress before its restore fails.
	stallLimit = 10 * time.Minute
)

// errSkipped ends an entry without failing its recovery, so that a recovery can be run again.
var errSkipped = errors.New(backupplan.Skipped)

// restoreJob holds the state that the entries of a restore, a recovery or a drill share.
type restoreJob struct {
	*job
	options *argonv1.RestoreOptions
	entries []*restorer
	// shared serializes the creation of objects that several entries may need. It holds one token.
	shared chan struct{}
}

// restorer restores one backup.
type restorer struct {
	*restoreJob
	index      int
	backup     *argonv1.Backup
	definition *catalogv1.BackupDefinition
	// to is the destination.
	to *argonv1.BackupSubject
	// names maps the references in the definition to the objects in this cluster.
	names map[resource.Object]string
	// created lists the dependencies that this attempt has created. They outlive a failure.
	created []string
	// copied is the number of bytes that have been reported as progress.
	copied int64
}

func (j *job) isDrill() bool { return j.spec.GetType() == record.JobDrill }

// restore executes a restore or a recovery.
func (j *job) restore(ctx context.Context) (string, error) {
	if err := j.restoreEntries(ctx, func(*restoreJob) error { return nil }); err != nil {
		return "", err
	}
	return summarize(j.current(), j.Now())
}

// restoreEntries restores the job's backups, and calls created once all subjects exist. An entry that
// fails gets an error in the job's record, and does not stop the others.
func (j *job) restoreEntries(ctx context.Context, created func(*restoreJob) error) error {
	// The session keeps other clusters from pruning the data. A read-only target cannot have one.
	if session, err := j.repo.Begin(ctx, j.spec.GetMeta().GetName()); err == nil {
		defer j.closeSession(session)
	}
	r := &restoreJob{job: j, options: j.spec.GetOptions(), shared: make(chan struct{}, 1)}
	for i, e := range j.spec.GetEntries() {
		to := proto.CloneOf(cmp.Or(j.spec.GetSubject(), e.GetSubject()))
		if j.isDrill() {
			to.Project = "drill-" + shortHash(j.id, to.GetProject())
		}
		r.entries = append(r.entries, &restorer{restoreJob: r, index: i, to: to})
	}
	j.meter.set("restoring", 0, 0)
	if err := r.forEach(ctx, r.entries, (*restorer).load); err != nil {
		return err
	}
	for _, stage := range inStages(r.entries) {
		if err := r.forEach(ctx, stage, (*restorer).restore); err != nil {
			return err
		}
	}
	for _, step := range []func(*restorer, context.Context) error{(*restorer).restoreFloatingIPs, (*restorer).restoreRoutes} {
		if err := r.forEach(ctx, ofKinds(r.entries, catalog.KindCluster), step); err != nil {
			return err
		}
	}
	if err := created(r); err != nil || !r.options.GetLive() {
		return err
	}
	return r.forEach(ctx, ofKinds(r.entries, catalog.KindMachine), (*restorer).awaitLive)
}

// forEach runs a step concurrently for the entries that have not failed.
func (r *restoreJob) forEach(ctx context.Context, entries []*restorer, step func(*restorer, context.Context) error) error {
	steps := panics.NewGroup()
	steps.SetLimit(parallelRestores)
	for _, e := range entries {
		if ctx.Err() != nil || e.entry().GetError() != "" {
			continue
		}
		steps.Go(func() error {
			ctx := resource.WithProject(ctx, e.to.GetProject())
			if r.spec.GetRestricted() { // A caller without rights gets every check that applies to tenants.
				ctx = resource.WithCaller(ctx, resource.Caller{})
			}
			failure := r.retry(ctx, func(ctx context.Context) error { return step(e, ctx) })
			if failure == nil || ctx.Err() != nil {
				return nil
			}
			text := oneLine(failure.Error(), min(maxTextBytes, maxEntryBytes/len(r.entries)))
			return r.retry(ctx, func(ctx context.Context) error {
				return r.update(ctx, func(own *argonv1.BackupJob) { own.Entries[e.index].Error = text })
			})
		})
	}
	return cmp.Or(steps.Wait(), ctx.Err())
}

// summarize describes the outcome of a job's entries, and the age of the restored data.
func summarize(j *argonv1.BackupJob, now time.Time) (string, error) {
	var failed []string
	oldest, tried := now, len(j.GetEntries())
	for _, e := range j.GetEntries() {
		switch taken := e.GetTime().AsTime(); {
		case e.GetError() != "" && j.GetType() == record.JobRestore:
			return "", errors.New(e.GetError())
		case e.GetError() == errSkipped.Error():
			tried--
		case e.GetError() != "":
			failed = append(failed, record.FormatSubject(e.GetSubject()))
		case taken.Before(oldest):
			oldest = taken
		}
	}
	age, count := now.Sub(oldest).Round(time.Second), english.Plural(tried, "backup", "")
	switch {
	case len(failed) > 0:
		return "", fmt.Errorf("%d of %s failed: %s", len(failed), count, strings.Join(failed, ", "))
	case j.GetType() == record.JobRestore:
		return fmt.Sprintf("restored %s from backup %s; the data is %v old",
			record.FormatSubject(j.GetSubject()), j.GetEntries()[0].GetBackupId(), age), nil
	case j.GetType() == record.JobDrill:
		return fmt.Sprintf("restored, checked and removed %s; the oldest data was %v old", count, age), nil
	}
	return fmt.Sprintf("restored %s; the oldest data is %v old", count, age), nil
}

func shortHash(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(sum[:4])
}

func (r *restorer) entry() *argonv1.BackupJobEntry {
	return cmp.Or(r.current(), r.spec).GetEntries()[r.index]
}

func (r *restorer) markRestored(own *argonv1.BackupJob) { own.Entries[r.index].Restored = true }

// notef adds a warning about this entry to the job.
func (r *restorer) notef(format string, args ...any) {
	r.warnf("%s", r.about(fmt.Sprintf(format, args...)))
}

func (r *restorer) about(text string) string {
	return oneLine(record.FormatSubject(cmp.Or(r.spec.GetSubject(), r.backup.GetSubject()))+": "+text, maxTextBytes)
}

// load reads the entry's manifest and definition.
func (r *restorer) load(ctx context.Context) (err error) {
	if r.backup, err = r.repo.Get(ctx, r.entry().GetBackupId()); err == nil {
		r.definition, err = r.repo.Definition(ctx, r.backup)
	}
	if err != nil {
		return r.targetError(err)
	}
	d := r.definition
	if err := checkDefinition(r.to.GetKind(), d); err != nil {
		return err
	}
	if r.options.GetDiscardMemory() || r.isDrill() {
		d.Checkpoint, d.Volumes = nil, slices.DeleteFunc(d.Volumes, func(v *catalogv1.Volume) bool { return v.GetCheckpointId() != "" })
	}
	r.meter.add(0, r.dataBytes())
	return nil
}

// checkDefinition rejects a definition that lacks the records of its kind. The usual validation of new
// records covers their content.
func checkDefinition(kind string, d *catalogv1.BackupDefinition) error {
	isApp := d.GetApp().GetMeta() != nil && d.GetApp().GetSpec().GetTemplate().GetContainer() != nil && d.GetCheckpoint() == nil
	if s := d.GetApp().GetSpec(); s.GetJob() != nil { // A job's tasks are enumerated before its spec is validated.
		isApp = isApp && s.GetJob().GetTasks() <= math.MaxUint16 && s.GetInstances() == 0 && !s.GetEverywhere()
	}
	valid := map[string]bool{
		catalog.KindCluster: len(d.GetVolumes()) == 0,
		catalog.KindVolume:  len(d.GetVolumes()) == 1 && d.GetMachine() == nil && d.GetApp() == nil && d.GetCheckpoint() == nil,
		catalog.KindMachine: d.GetMachine().GetMeta() != nil && d.GetMachine().GetSpec() != nil &&
			d.GetApp() == nil && len(d.GetVolumes()) > 0,
		catalog.KindApp:   isApp && !record.IsShare(d.GetApp()) && record.ServerMount(d.GetApp().GetSpec().GetTemplate()) == nil,
		catalog.KindShare: isApp && record.IsShare(d.GetApp()) && len(d.GetApp().GetSpec().GetVolumes()) == 1,
	}[kind]
	if !valid || d.GetApp().GetSubvolume() != nil && (kind != catalog.KindShare || len(d.GetVolumes()) > 0) {
		return resource.Errorf(resource.ReasonDamaged, "the backup does not define a valid %.20s", kind)
	}
	return nil
}

// blobOf returns the content of a volume in the definition, or nil if the volume was excluded.
func (r *restorer) blobOf(v *catalogv1.Volume) *argonv1.BackupBlob {
	return r.blob(v.GetMeta().GetName(), record.ItemVolume, record.ItemMemory)
}

func (r *restorer) blob(name string, types ...argonv1.BackupItemType) *argonv1.BackupBlob {
	for _, item := range r.backup.GetItems() {
		if item.GetName() == name && slices.Contains(types, item.GetType()) {
			return item.GetBlob()
		}
	}
	return nil
}

func (r *restorer) dataBytes() (n int64) {
	for _, v := range r.definition.GetVolumes() {
		n += int64(r.blobOf(v).GetDataBytes())
	}
	return n
}

func (r *restorer) restore(ctx context.Context) error {
	st, err := r.CurrentState(ctx)
	switch {
	case err != nil:
		return err
	case r.entry().GetRestored():
		return nil
	case r.to.GetKind() == catalog.KindCluster:
		return r.restoreCluster(ctx)
	case r.spec.GetType() == record.JobRecover && st.ProjectByKey(r.to.GetProject()).GetMeta().GetId() != r.backup.GetProjectId():
		return otherProjectError(r.to.GetProject())
	}
	steps := []func(context.Context) error{r.createDependencies, r.stage, r.dryRun, r.awaitStaged, r.commit}
	if r.definition.GetApp().GetSubvolume() != nil {
		steps = []func(context.Context) error{r.createDependencies, r.stageShare, r.extractFiles, r.commitShare}
		if st, err = r.discardShare(ctx); err != nil {
			return err
		}
	}
	if _, err := r.replaced(st); reasonOf(err) == resource.ReasonExists && r.spec.GetType() == record.JobRecover {
		return errSkipped
	} else if err != nil {
		return err
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return r.withLeftovers(err)
		}
	}
	return nil
}

// replaced returns the workload that the restore replaces, if any. It returns an error if the name of the
// destination or of its project has passed to another object since the restore was requested.
func (r *restorer) replaced(st *catalog.State) (backupplan.Workload, error) {
	project := r.spec.GetSubject().GetProject()
	if project != "" && r.createdDuringJob(st.ProjectByKey(project)) {
		return backupplan.Workload{}, resource.Errorf(resource.ReasonNotFound, "project %s was removed during the restore", project)
	}
	old, err := backups.Replaced(st, r.to, r.options)
	if err == nil && old.Meta != nil && old.Meta.GetId() != r.spec.GetEntries()[r.index].GetDestinationId() {
		err = resource.Errorf(resource.ReasonExists,
			"%s was created or renamed after the restore was requested, and is not replaced", record.FormatSubject(r.to))
	}
	return old, err
}

// dryRun finds conflicts before the data is copied.
func (r *restorer) dryRun(ctx context.Context) error {
	st, err := r.CurrentState(ctx)
	if err == nil {
		_, err = r.Preview(ctx, st, func(st *catalog.State, txn *catalog.Txn) error {
			return (&plan{restorer: r, txn: txn}).build(ctx, st)
		})
	}
	return err
}

func (r *restorer) commit(ctx context.Context) error { return r.applyPlan(ctx, r.markRestored) }

// applyPlan creates or replaces the subject, and changes the job's record in the same transaction.
func (r *restorer) applyPlan(ctx context.Context, change func(*argonv1.BackupJob)) error {
	var p *plan
	_, err := r.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		p = &plan{restorer: r, txn: txn}
		if err := p.build(ctx, st); err != nil {
			return err
		}
		return r.edit(st, txn, func(own *argonv1.BackupJob) {
			for _, note := range p.notes { // A client may stop watching as soon as the entry is restored.
				own.Warnings = append(own.Warnings, r.about(note))
			}
			own.Entries[r.index].DestinationId = p.workloadID
			if change != nil {
				change(own)
			}
		})
	})
	if err != nil {
		return err
	}
	for _, note := range p.notes {
		r.notef("%s", note)
	}
	return nil
}
