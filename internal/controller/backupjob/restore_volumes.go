package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// volumeName returns the final name of a volume in the backup. It also applies to the name patterns in
// an app's spec.
func (r *restorer) volumeName(name string) string {
	from, to := r.backup.GetSubject().GetName(), r.to.GetName()
	switch {
	case from == to:
		return name
	case r.to.GetKind() == catalog.KindShare:
		return sharerecord.VolumeName(to)
	}
	// For a subject web, the volumes data and web-data would otherwise both become web2-data.
	names := resource.NamesOf(r.definition.GetVolumes())
	ambiguous := slices.ContainsFunc(names, func(other string) bool { return slices.Contains(names, from+"-"+other) })
	renamed := to + "-" + name
	if name == from || strings.HasPrefix(name, from+"-") && !ambiguous {
		renamed = to + strings.TrimPrefix(name, from)
	}
	if len(renamed) > record.MaxNameLength && r.to.GetKind() == catalog.KindMachine {
		return record.WithSuffix(renamed, shortHash(renamed))
	}
	return renamed
}

// stagedName returns the name that a volume has until the restore is committed. A replaced volume gets
// this name in exchange.
func (r *restorer) stagedName(saved *catalogv1.Volume) string {
	return record.WithSuffix(r.volumeName(saved.GetMeta().GetName()), shortHash(r.id, r.backup.GetId(), saved.GetMeta().GetId()))
}

// staged returns the volume that is being filled for a volume in the definition.
func (r *restorer) staged(st *catalog.State, saved *catalogv1.Volume) (*catalogv1.Volume, error) {
	v := catalog.Named(&st.Volumes, r.stagedName(saved))
	if v.GetBackupJobId() != r.id || v.GetRemoving() {
		return nil, fmt.Errorf("volume %s was removed during the restore", r.stagedName(saved))
	}
	return v, r.checkNoLoss(v)
}

// checkNoLoss returns an error if a volume lacks data although the user has not accepted that.
func (r *restorer) checkNoLoss(v *catalogv1.Volume) error {
	if len(v.GetLostRanges()) > 0 && !r.options.GetAllowDamage() {
		return fmt.Errorf("volume %s may be incomplete: its backup is damaged, or a recovery of the catalog interrupted its restore",
			v.GetMeta().GetName())
	}
	return nil
}

// stage creates the missing staged volumes. Each has its own transaction, so that the placement of the
// next one accounts for its data.
func (r *restorer) stage(ctx context.Context) error {
	for _, saved := range r.definition.GetVolumes() {
		err := r.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
			if catalog.Named(&st.Volumes, r.stagedName(saved)) != nil {
				return nil
			}
			if err := resource.CheckName(catalog.KindVolume, r.stagedName(saved)); err != nil {
				return err
			}
			if err := r.planVolume(st, txn, saved); err != nil {
				return err
			}
			return r.edit(st, txn, nil)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *restorer) planVolume(st *catalog.State, txn *catalog.Txn, saved *catalogv1.Volume) error {
	blob := r.blobOf(saved)
	want := volumes.CreateOptions{
		Name: r.stagedName(saved), Size: cmp.Or(blob.GetSizeBytes(), saved.GetSizeBytes()), BackupJob: r.id,
		Untrusted: true,
	}
	old, err := r.replaced(st)
	if err != nil {
		return err
	}
	settings, current := proto.CloneOf(saved), r.counterparts(st, old)[saved]
	if current != nil && !driver.Of(current).Local {
		settings = proto.CloneOf(current)
	}
	settings.Storage = driver.EncryptedIf(saved.GetStorage().GetEncrypted() || current.GetStorage().GetEncrypted(), settings.GetStorage())
	want.Storage, want.Replicas = r.storageFor(st, settings)
	if blob.GetDataBytes() > 0 {
		want.Restore = &argonv1.VolumeRestore{
			Target: r.spec.GetTarget(), BackupId: r.backup.GetId(), Blob: blob, AllowDamage: r.options.GetAllowDamage(),
		}
	}
	store := catalog.Named(&st.Stores, want.Storage.GetStore())
	if store != nil && store.GetStatus().GetAvailableBytes() < blob.GetDataBytes() {
		return resource.Errorf(resource.ReasonNoCapacity, "volume %s needs %s, but store %s has only %s free", saved.GetMeta().GetName(),
			humanize.IBytes(blob.GetDataBytes()), want.Storage.GetStore(), humanize.IBytes(store.GetStatus().GetAvailableBytes()))
	}
	_, err = volumes.PlanCreate(r.Env, st, txn, want)
	return err
}

// storageFor returns a volume's store and constraints, as far as this cluster can provide them.
func (r *restorer) storageFor(st *catalog.State, saved *catalogv1.Volume) (_ *argonv1.Storage, replicas uint32) {
	name, store := saved.GetMeta().GetName(), cmp.Or(r.options.GetStore(), driver.StoreName(saved))
	_, external := driver.Engine(store)
	if external != "" && catalog.Named(&st.Stores, external) == nil ||
		store != driver.MirrorName && r.to.GetKind() == catalog.KindShare {
		r.notef("volume %s cannot be in store %s, and is restored to the mirror", name, store)
		store = driver.MirrorName
	}
	storage := &argonv1.Storage{Store: store, Encrypted: saved.GetStorage().GetEncrypted()}
	if storage.GetEncrypted() && r.options.GetStore() != "" { // Only the choice of a store can waive encryption.
		target := &catalogv1.Volume{Meta: saved.GetMeta(), DesiredReplicas: 1}
		target.Store, target.StoreName = driver.Engine(store)
		if volumes.SetStorage(st, target, driver.Constraints(storage)) != nil {
			r.notef("volume %s no longer requires encryption, which store %s does not offer", name, store)
			storage.Encrypted = false
		}
	}
	if store != driver.MirrorName {
		return storage, r.options.GetReplicas()
	}
	replicas = cmp.Or(r.options.GetReplicas(), driver.ReplicasOf(saved), resource.DefaultReplicas)
	constraints := &argonv1.Storage{Class: saved.GetStorage().GetClass(), ServerLabels: saved.GetStorage().GetServerLabels()}
	if err := volumes.SetStorage(st, &catalogv1.Volume{Meta: saved.GetMeta(), DesiredReplicas: replicas}, constraints); err != nil {
		r.notef("dropped the placement constraints: %v", err)
	} else {
		proto.Merge(storage, constraints)
	}
	return storage, replicas
}

// awaitStaged waits until the staged volumes are filled. A live restore waits only until they exist,
// and for the machine's memory.
func (r *restorer) awaitStaged(ctx context.Context) error {
	live := r.options.GetLive() && r.to.GetKind() == catalog.KindMachine
	copied, progressed := r.copied, time.Now()
	return r.poll(ctx, func(st *catalog.State) (done bool, err error) {
		var waiting []*catalogv1.Volume
		var pending int64
		for _, saved := range r.definition.GetVolumes() {
			v, err := r.staged(st, saved)
			if err != nil {
				return false, err
			}
			if v.GetRestore().GetDamaged() {
				r.requestVerification(ctx)
				return false, resource.Errorf(resource.ReasonDamaged,
					"volume %s: %s: use another backup, or restore the rest with --allow-damage",
					saved.GetMeta().GetName(), v.GetRestore().GetProblem())
			}
			pending += bytesToCopy(v)
			if !volumes.ReplicasSettled(st, v) || v.GetRestore() != nil && (!live || saved.GetCheckpointId() != "") {
				waiting = append(waiting, v)
			}
		}
		problem := r.reportCopy(st, pending, waiting)
		if copied != r.copied || problem == "" {
			copied, progressed = r.copied, time.Now()
		}
		if time.Since(progressed) > stallLimit {
			return false, fmt.Errorf("no progress for %v: %s", stallLimit, problem)
		}
		return len(waiting) == 0, nil
	})
}

// awaitLive waits until the volumes of a live restore are filled. They already hold the guest's new
// writes, so their primaries keep trying whatever becomes of the job.
func (r *restorer) awaitLive(ctx context.Context) error {
	return r.poll(ctx, func(st *catalog.State) (_ bool, err error) {
		w := backupplan.OfMachine(st, st.Machines.Get(r.entry().GetDestinationId()))
		if w.Meta == nil {
			return false, errors.New("the machine was removed before its data had been copied")
		}
		var pending int64
		for _, v := range w.Volumes {
			if v.GetRestore().GetDamaged() {
				r.requestVerification(ctx)
				return false, resource.Errorf(resource.ReasonDamaged,
					"volume %s: %s; the guest waits for this data until you repair the target or set --allow-damage on the volume",
					record.QualifiedName(v), v.GetRestore().GetProblem())
			}
			pending += bytesToCopy(v)
			if v.GetRestore() == nil && len(v.GetLostRanges()) > 0 {
				r.notef("%s", describeLoss(v))
				err = cmp.Or(err, r.checkNoLoss(v))
			}
		}
		waiting := slices.DeleteFunc(w.Volumes, func(v *catalogv1.Volume) bool { return v.GetRestore() == nil })
		r.reportCopy(st, pending, waiting)
		return len(waiting) == 0, err
	})
}

func bytesToCopy(v *catalogv1.Volume) int64 {
	total := v.GetRestore().GetBlob().GetDataBytes()
	return int64(total - min(total, v.GetRestore().GetDoneBytes()))
}

// reportCopy updates the job's progress, and returns the reason why one of the volumes has stalled.
func (r *restorer) reportCopy(st *catalog.State, pending int64, waiting []*catalogv1.Volume) (problem string) {
	copied := max(0, r.dataBytes()-pending)
	r.meter.add(copied-r.copied, 0)
	r.copied = copied
	for _, v := range waiting {
		problem = cmp.Or(problem, v.GetRestore().GetProblem(), driver.ImageProblem(v))
		if st.VolumeStatus.Get(v.GetMeta().GetId()).GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_FULL {
			problem = "volume " + v.GetMeta().GetName() + " is waiting for free disk space"
		}
		if health, advice := apiview.VolumeHealth(st, v); health == argonv1.VolumeHealth_VOLUME_HEALTH_UNAVAILABLE {
			problem = "volume " + v.GetMeta().GetName() + " is unavailable: " + advice.GetText()
		}
	}
	r.setProblem(problem)
	return problem
}

func describeLoss(v *catalogv1.Volume) string {
	const shown = 20
	var ranges []volume.Range
	for _, r := range v.GetLostRanges() {
		ranges = append(ranges, volume.Range{Start: int64(r.GetStart()), End: int64(r.GetEnd())})
	}
	return fmt.Sprintf("volume %s has zeros where the backup is damaged: %s", v.GetMeta().GetName(), repo.FormatRanges(ranges, shown))
}

// poll calls check after every change to a volume or a machine, and periodically, until it is done.
func (j *job) poll(ctx context.Context, check func(*catalog.State) (done bool, err error)) error {
	for {
		changed := j.View.ChangedAmong(catalog.KindVolume, catalog.KindMachine)
		if done, err := check(j.CachedState(ctx)); done || err != nil {
			return err
		}
		select {
		case <-changed:
		case <-time.After(reportInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// requestVerification starts a job that records the damage which a restore has found, so that the next
// backup does not inherit it.
func (r *restorer) requestVerification(ctx context.Context) {
	if !backupplan.MayWrite(r.target) || slices.Contains(r.target.GetDamagedBackupIds(), r.backup.GetId()) {
		return
	}
	verify := &argonv1.BackupJob{Type: record.JobVerify, Target: r.spec.GetTarget(), Entries: []*argonv1.BackupJobEntry{r.entry()}}
	_, err := backups.StartJobs(ctx, r.Env, r.View.State(), []*argonv1.BackupJob{verify}, "job "+r.spec.GetMeta().GetName())
	if err != nil {
		r.notef("start a verification: %v", err)
	}
}
