package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/host/tartree"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/archive"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file backs up and restores shares in CephFS, which have files instead of a volume. A restore
// creates the share at once, but the share is not served until all its files are durable.

const (
	desiredRemoved = argonv1.DesiredState_DESIRED_STATE_REMOVED
	// readAhead is the number of an archive's chunks that are downloaded at once.
	readAhead = 16
)

// snapshotFiles replaces the job's snapshot of a share's subvolume.
func (j *job) snapshotFiles(ctx context.Context, c *capture) error {
	j.meter.set("taking snapshots", 0, 0)
	c.files, c.consistency = "backup-"+strings.ToLower(catalog.NewID()), consistency{
		crashConsistent, "the share's clients were not quiesced",
	}
	return shares.Service{Env: j.Env}.SnapshotForBackup(ctx, c.Meta.GetName(), c.files, j.id)
}

func (j *job) shareMount(ctx context.Context, st *catalog.State, name string, readOnly bool) (m share.Mount, err error) {
	if !record.HasCapability(st.Servers.Get(j.ServerID), record.CapCephFSClient) {
		return m, resource.Errorf(resource.ReasonUnsuitable,
			"server %s cannot mount share %s: install ceph-common and ceph-fuse on a server with the vote role",
			resource.ServerName(st, j.ServerID), name)
	}
	m = share.Mount{Name: name, ReadOnly: readOnly}
	if m.Ceph, err = j.cephAccess(ctx, st, m, "argon-backup-"+j.id); err != nil {
		return m, resource.Errorf(resource.ReasonUnavailable, "mount share %s: %w", name, err)
	}
	return m, nil
}

func (u uploader) uploadFiles(ctx context.Context, c *capture) ([]*argonv1.BackupItem, error) {
	item := &argonv1.BackupItem{Type: record.ItemFiles, Name: c.Meta.GetName(), Source: c.Meta.GetId()}
	m, err := u.shareMount(ctx, c.state, item.GetName(), true)
	if err != nil {
		return nil, err
	}
	u.meter.set("uploading", 0, int64(u.previous(item).GetBlob().GetSizeBytes()))
	item.Blob, err = u.uploadStream(ctx, func(ctx context.Context, to io.Writer) error {
		if err := archive.Save(ctx, m, c.files, to); err != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "read share %s: %w", item.GetName(), err)
		}
		return nil
	})
	return []*argonv1.BackupItem{item}, err
}

func (r *restorer) files() *argonv1.BackupBlob {
	return r.blob(r.backup.GetSubject().GetName(), record.ItemFiles)
}

// subvolume gives a share the subvolume into which its files are restored, if it had one.
func (p *plan) subvolume(st *catalog.State, app *catalogv1.App) (err error) {
	name, saved := p.to.GetName(), p.definition.GetApp().GetSubvolume()
	storeName := cmp.Or(p.options.GetStore(), saved.GetStore())
	switch store := catalog.Named(&st.Stores, storeName); {
	case saved == nil && p.old.App.GetSubvolume() == nil:
		return nil
	case p.old.App != nil:
		return resource.Errorf(resource.ReasonUnsuitable,
			"a share in CephFS cannot be restored in place: restore it under another name with --as, or remove share %s first", name)
	case store == nil:
		return resource.Errorf(resource.ReasonUnsuitable,
			"share %s was in CephFS, and %q is not a Ceph store here: choose one with --store, or extract the files",
			name, storeName)
	case store.GetStatus().GetAvailableBytes() < p.files().GetDataBytes():
		return resource.Errorf(resource.ReasonNoCapacity, "share %s needs %s, but store %s has only %s free", name,
			humanize.IBytes(p.files().GetDataBytes()), storeName, humanize.IBytes(store.GetStatus().GetAvailableBytes()))
	}
	if p.options.GetReplicas() != 0 {
		p.notef("the replica count does not apply to files in CephFS")
	}
	app.Spec.Volumes[0].Name = sharerecord.RecoveryVolumeName(name)
	spec := &argonv1.ShareSpec{SizeBytes: saved.GetSizeBytes(), Store: storeName}
	if app.Subvolume, err = shares.PlanSubvolume(st, p.txn, name, spec); err == nil {
		app.Subvolume.BackupJobId = p.id
	}
	return err
}

// stagedShare returns a copy of the share that this job is filling.
func (r *restorer) stagedShare(st *catalog.State) (*catalogv1.App, error) {
	app := sharerecord.Named(st, r.to.GetName())
	if app.GetSubvolume().GetBackupJobId() != r.id || app.GetDesired() == desiredRemoved {
		return nil, fmt.Errorf("share %s was removed during the restore", r.to.GetName())
	}
	return proto.CloneOf(app), nil
}

// discardShare removes the share of an earlier attempt, whose server may still be writing to it.
func (r *restorer) discardShare(ctx context.Context) (*catalog.State, error) {
	_, err := r.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if app, err := r.stagedShare(st); err == nil {
			app.Desired = desiredRemoved
			txn.Put(app)
		}
		return r.edit(st, txn, nil)
	})
	if err != nil {
		return nil, err
	}
	return r.awaitSubvolume(ctx, func(*argonv1.Subvolume) bool { return false })
}

// awaitSubvolume waits until the subvolume of the staged share meets a condition, or is gone.
func (r *restorer) awaitSubvolume(ctx context.Context, done func(*argonv1.Subvolume) bool) (last *catalog.State, err error) {
	defer r.setProblem("")
	start := time.Now()
	err = r.poll(ctx, func(st *catalog.State) (bool, error) {
		last = st
		v := sharerecord.Named(st, r.to.GetName()).GetSubvolume()
		if r.setProblem(v.GetProblem()); time.Since(start) > stallLimit {
			return false, fmt.Errorf("no progress in store %s for %v: %s", v.GetStore(), stallLimit, v.GetProblem())
		}
		return v.GetBackupJobId() != r.id || done(v), nil
	})
	return last, err
}

func (r *restorer) stageShare(ctx context.Context) error { return r.applyPlan(ctx, nil) }

func (r *restorer) extractFiles(ctx context.Context) error {
	blob, err := r.repo.OpenBlob(ctx, r.files())
	if err != nil {
		return r.targetError(err)
	}
	st, err := r.awaitSubvolume(ctx, func(v *argonv1.Subvolume) bool { return v.GetPath() != "" })
	if err == nil {
		_, err = r.stagedShare(st)
	}
	if err != nil {
		return err
	}
	m, err := r.shareMount(ctx, st, r.to.GetName(), false)
	if err != nil {
		return err
	}
	var lost []volume.Range
	err = archive.Restore(ctx, m, func(to io.Writer) (err error) {
		lost, err = r.download(ctx, blob, to)
		return err
	})
	if err != nil || len(lost) == 0 {
		return err
	}
	names, err := tartree.Overlapping(blob.Reader(ctx), func(start, end int64) bool {
		return volume.Overlaps(lost, volume.Range{Start: start, End: end})
	})
	for _, name := range names {
		r.notef("file %q has zeros where the backup is damaged", name)
	}
	if err != nil {
		r.notef("the list of damaged files is incomplete: %v", err)
	}
	return nil
}

// download writes a blob in order. If damage is allowed, it returns the ranges that it has replaced
// with zeros.
func (r *restorer) download(ctx context.Context, blob *repo.Blob, to io.Writer) (lost []volume.Range, _ error) {
	r.meter.add(0, blob.Size())
	buf := make([]byte, readAhead*repo.ChunkSize)
	for window := range volume.SplitRanges([]volume.Range{{End: blob.Size()}}, int64(len(buf))) {
		chunks := slices.Collect(volume.SplitRanges([]volume.Range{window}, repo.ChunkSize))
		errs := make([]error, len(chunks))
		var reads sync.WaitGroup
		for i, c := range chunks {
			reads.Go(func() {
				errs[i] = panics.Catch(func() error {
					return blob.ReadChunk(ctx, buf[i*repo.ChunkSize:][:c.Len()], c.Start)
				})
			})
		}
		reads.Wait()
		for i, err := range errs {
			if errors.Is(err, repo.ErrDamaged) && r.options.GetAllowDamage() {
				clear(buf[i*repo.ChunkSize:][:repo.ChunkSize])
				lost = append(lost, chunks[i])
			} else if err != nil {
				return nil, r.targetError(err)
			}
		}
		if _, err := to.Write(buf[:window.Len()]); err != nil {
			return nil, err
		}
		r.meter.add(window.Len(), 0)
	}
	return lost, nil
}

// commitShare hands the staged share over, so that its file server starts.
func (r *restorer) commitShare(ctx context.Context) error {
	_, err := r.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		app, err := r.stagedShare(st)
		if err != nil {
			return err
		}
		app.Subvolume.BackupJobId = ""
		return r.edit(st, txn.Put(app), r.markRestored)
	})
	return err
}
