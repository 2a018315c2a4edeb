package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"

	"github.com/dustin/go-humanize"
	"golang.org/x/time/rate"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/retention"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/images"
)

const (
	// scheduledTries is how often a scheduled backup is tried, because no user is there to start it again.
	scheduledTries = 3
	// busyTries is how often a backup is tried while another operation, such as a move, occupies its subject.
	busyTries = uint32(transientLimit / backupplan.RetryPause)
)

// errPostponed marks the failure of an attempt after which the job returns to the queue.
var errPostponed = errors.New("waiting to try again")

// backUp executes a backup job.
func (j *job) backUp(ctx context.Context) (result string, err error) {
	j.runAfterHook() // An earlier attempt may have left the app quiesced.
	err = j.retryBackup(ctx, func(ctx context.Context) (err error) {
		result, err = j.withRepository(ctx, j.backUpOnce)
		return err
	})
	return result, err
}

// retryBackup repeats a backup whose failure may pass. The job keeps its slots while it waits for the cluster or
// the target, because the jobs behind it would fail as well. If it must wait for its subject, it is postponed.
func (j *job) retryBackup(ctx context.Context, backUp func(context.Context) error) error {
	for try := uint32(1); ; try++ {
		err := j.retryWhile(ctx, isOutage, backUp)
		ofTarget := resource.DetailOf(err).GetKind() == catalog.KindBackupTarget
		if !ofTarget && j.spec.GetAttempt() < j.tries(err) {
			return fmt.Errorf("%w: %w", errPostponed, err)
		}
		if !ofTarget || try >= j.tries(err) || j.pause(ctx, backupplan.RetryPause, err) != nil {
			return err
		}
	}
}

// tries returns how often the backup is tried if it keeps failing with err, or 0 if it is not worth repeating.
func (j *job) tries(err error) uint32 {
	switch reason := reasonOf(err); {
	case reason == resource.ReasonBusy:
		return busyTries
	case reason == resource.ReasonUnsuitable && j.spec.GetStartedBy() == scheduler:
		return scheduledTries
	}
	return 0
}

func (j *job) backUpOnce(ctx context.Context) (string, error) {
	b, err := j.repo.Get(ctx, j.spec.GetMeta().GetName())
	if errors.Is(err, fs.ErrNotExist) {
		b, err = j.writeBackup(ctx)
	}
	if err != nil {
		return "", j.targetError(err)
	}
	if b.GetPolicy() != "" {
		if err := j.applyRetention(ctx); err != nil {
			j.warnf("remove expired backups: %v", err)
		}
	}
	err = j.Update(j.lifetime, func(st *catalog.State, txn *catalog.Txn) error {
		j.releaseSnapshots(st, txn, true)
		return j.edit(st, txn, func(r *argonv1.BackupJob) { r.ReadBytes, r.UploadedBytes = b.GetReadBytes(), b.GetUploadedBytes() })
	})
	consistency := "crash-consistent"
	if b.GetConsistency() == quiesced {
		consistency = "quiesced"
	}
	return fmt.Sprintf("created %s backup %s: read %s, uploaded %s",
		consistency, b.GetId(), humanize.IBytes(b.GetReadBytes()), humanize.IBytes(b.GetUploadedBytes())), err
}

// writeBackup snapshots the subject and uploads it. It contacts the target first, so that a guest is
// not frozen in vain.
func (j *job) writeBackup(ctx context.Context) (*argonv1.Backup, error) {
	st, subject := j.View.State(), j.spec.GetSubject()
	b := &argonv1.Backup{
		Subject: subject, Policy: j.spec.GetPolicy(), Comment: j.spec.GetComment(),
		SubjectId: j.spec.GetSubjectId(), PolicyId: j.spec.GetPolicyId(),
		ClusterId: st.Cluster.GetId(), ClusterName: st.Cluster.GetName(),
		ProjectId: st.ProjectByKey(subject.GetProject()).GetMeta().GetId(),
	}
	session, err := j.repo.Begin(ctx, j.spec.GetMeta().GetName())
	if err != nil {
		return nil, err
	}
	defer j.closeSession(session)
	j.expectRecentBackups(ctx)
	all, unreadable, err := j.repo.List(ctx)
	if err == nil && len(unreadable) > 0 {
		err = j.updateTarget(ctx, func(t *catalogv1.BackupTarget) { addDamaged(t, unreadable) })
	}
	if err != nil {
		return nil, err
	}
	parent, sequence := retention.Predecessor(all, b)
	w, err := session.NewWriter(ctx, repo.WriteOptions{
		Scope: b.GetProjectId(), Lock: j.target.GetSpec().GetObjectLock().AsDuration(), Parent: parent.GetId(),
		Full: j.spec.GetFull(), NoPatches: st.Cluster.GetSchemaVersion() < catalog.PatchedBackupsSchema,
	})
	if err != nil {
		return nil, err
	}
	c, err := j.capture(ctx)
	if err != nil {
		return nil, err
	}
	definition, err := j.define(ctx, c)
	if err != nil {
		return nil, err
	}
	b.Sequence, b.Time, b.AdminOnly = sequence, c.time(j.spec.GetMeta().GetCreated().AsTime(), j.Now()), c.AdminOnly(c.state)
	b.Consistency, b.ConsistencyDetail = c.consistency.level, c.consistency.detail
	if b.Items, err = j.newUploader(w).upload(ctx, c, definition.GetImages()); err != nil {
		return nil, err
	}
	if err := j.update(ctx, nil); err != nil { // Only the current attempt may commit.
		return nil, err
	}
	return b, w.Commit(ctx, b, definition)
}

// uploader writes the items of one backup.
type uploader struct {
	*job
	writer  *repo.Writer
	limiter *rate.Limiter
}

func (j *job) newUploader(w *repo.Writer) uploader {
	limit := rate.Limit(cmp.Or(j.spec.GetBytesPerSecond(), j.target.GetSpec().GetBytesPerSecond()))
	return uploader{j, w, rate.NewLimiter(cmp.Or(limit, rate.Inf), repo.ChunkSize)}
}

// consume counts up to one chunk of data against the bandwidth limit, and reports it as progress.
func (u uploader) consume(ctx context.Context, n int) error {
	defer u.meter.add(int64(n), 0)
	return u.limiter.WaitN(ctx, n)
}

// previous returns the item of the parent backup that has the same source, or nil.
func (u uploader) previous(item *argonv1.BackupItem) *argonv1.BackupItem {
	for _, old := range u.writer.Parent().GetItems() {
		if old.GetSource() == item.GetSource() && old.GetGeneration() <= item.GetGeneration() {
			return old
		}
	}
	return nil
}

func (u uploader) upload(ctx context.Context, c *capture, images []*catalogv1.Image) (items []*argonv1.BackupItem, err error) {
	if c.files != "" {
		return u.uploadFiles(ctx, c)
	}
	u.meter.set("finding changes", 0, 0)
	var sources []repo.Source
	var total int64
	for _, s := range c.snapshots {
		item := s.item()
		source, release, err := u.openSnapshot(ctx, s, u.previous(item))
		if err != nil {
			return nil, err
		}
		defer release()
		items, sources, total = append(items, item), append(sources, source), total+source.BytesToRead()
	}
	u.meter.set("uploading", 0, total)
	for i, source := range sources {
		if items[i].Blob, err = u.writer.WriteBlob(ctx, source); err != nil {
			return nil, err
		}
	}
	for _, i := range images {
		item := &argonv1.BackupItem{Type: record.ItemImage, Name: i.GetMeta().GetName(), Source: "sha256:" + i.GetSha256()}
		if item.Blob, err = u.uploadImage(ctx, i, u.previous(item).GetBlob()); err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	return items, nil
}

// uploadImage stores an image. Images are immutable, so one is read only if base is nil or damaged.
func (u uploader) uploadImage(ctx context.Context, i *catalogv1.Image, base *argonv1.BackupBlob) (*argonv1.BackupBlob, error) {
	size, mustRead := int64(i.GetSizeBytes()), errors.New("a chunk cannot be reused")
	blob, err := u.writer.WriteBlob(ctx, repo.Source{
		Size: size, Base: base, Changed: repo.NewBitmap(size), Read: func(context.Context, []byte, int64) error { return mustRead },
	})
	if !errors.Is(err, mustRead) {
		return blob, err
	}
	u.meter.add(0, size)
	return u.uploadStream(ctx, func(ctx context.Context, to io.Writer) error {
		if err := images.Copy(ctx, u.Env, i, to); err != nil {
			return resource.Errorf(resource.ReasonUnavailable, "read image %s: %w", i.GetMeta().GetName(), err)
		}
		return nil
	})
}

// uploadStream stores everything that produce writes.
func (u uploader) uploadStream(ctx context.Context, produce func(context.Context, io.Writer) error) (*argonv1.BackupBlob, error) {
	from, to := io.Pipe()
	var producer sync.WaitGroup
	defer producer.Wait()
	defer from.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	producer.Go(func() { to.CloseWithError(panics.Catch(func() error { return produce(ctx, to) })) })
	return u.writer.WriteStream(ctx, readerFunc(func(p []byte) (int, error) {
		n, err := from.Read(p)
		return n, cmp.Or(u.consume(ctx, n), err)
	}))
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
