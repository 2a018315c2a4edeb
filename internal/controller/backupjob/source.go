package backupjob

import (
	"context"
	"errors"
	"fmt"
	"math/bits"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file reads a snapshot, and finds the chunks that have changed since the previous backup.

// openSnapshot returns the source for a snapshot. previous is the volume's item in the parent backup,
// or nil. Unless there is an error, the caller must call release.
func (u uploader) openSnapshot(
	ctx context.Context, s snapshot, previous *argonv1.BackupItem,
) (source repo.Source, release func(), err error) {
	open := u.openReplicas
	if record.External(s.volume) {
		open = u.openExternal
	}
	source, release, err = open(ctx, s, previous)
	read := source.Read
	source.Read = func(ctx context.Context, p []byte, off int64) error {
		if err := u.consume(ctx, len(p)); err != nil {
			return err
		}
		return s.readError(read(ctx, p, off))
	}
	return source, release, s.readError(err)
}

func (s snapshot) readError(err error) error {
	switch name := s.volume.GetMeta().GetName(); {
	case err == nil:
		return nil
	case errors.Is(err, volume.ErrDamaged):
		return resource.Errorf(resource.ReasonDamaged, "read volume %s: %w: scrub the volume", name, err)
	default:
		return resource.Errorf(resource.ReasonUnavailable, "read volume %s: %w", name, err)
	}
}

// openExternal opens a snapshot in Ceph. The backup is incremental if the previous one's snapshot exists.
func (j *job) openExternal(ctx context.Context, s snapshot, previous *argonv1.BackupItem) (repo.Source, func(), error) {
	var base *argonv1.Snapshot
	for _, kept := range s.volume.GetSnapshots() {
		if record.Taken(kept) && !kept.GetRemoving() && kept.GetGeneration() == previous.GetGeneration() {
			base = kept
		}
	}
	view, err := j.Volumes.OpenExternalSnapshot(ctx, s.volume, s.Snapshot, base)
	if err != nil {
		return repo.Source{}, nil, err
	}
	source := repo.Source{
		Size: int64(s.GetSizeBytes()),
		Read: func(_ context.Context, p []byte, off int64) error { return view.ReadAt(p, off) },
	}
	chunks := repo.NewBitmap(source.Size)
	for _, r := range view.Written() { // Comparing the data instead would bypass the bandwidth limit.
		for off := r.Start - r.Start%repo.ChunkSize; off < min(r.End, source.Size); off += repo.ChunkSize {
			chunks.Set(off)
		}
	}
	if base == nil {
		source.Data = chunks
	} else {
		source.Base, source.Changed = previous.GetBlob(), chunks
	}
	return source, func() { _ = view.Close() }, nil
}

// openReplicas opens a snapshot in the mirror.
func (j *job) openReplicas(ctx context.Context, s snapshot, previous *argonv1.BackupItem) (source repo.Source, release func(), err error) {
	r := &snapshotMapper{volumes.SnapshotReader{Env: j.Env, VolumeID: s.volume.GetMeta().GetId(), SnapshotID: s.GetId()}}
	source = repo.Source{Size: int64(s.GetSizeBytes()), Read: r.ReadAt, Base: previous.GetBlob()}
	if source.Data, err = r.bitmap(ctx, source.Size, 0); err == nil && previous != nil {
		source.Changed, err = r.bitmap(ctx, source.Size, previous.GetGeneration())
	}
	return source, func() {}, err
}

// snapshotMapper lists the chunks of a snapshot in the mirror.
type snapshotMapper struct{ volumes.SnapshotReader }

// bitmap returns the chunks that were written in generation since or later, or that have data if since
// is 0.
//
// Each replica's answer is a superset of the truth, and a rebuilt replica reports everything as changed.
// The smallest answer therefore keeps a backup incremental after a failover.
func (r *snapshotMapper) bitmap(ctx context.Context, size int64, since uint64) (best repo.Bitmap, err error) {
	err = volumes.ErrNoReplica
	for _, replica := range r.Replicas() {
		if best != nil && (since == 0 || record.Confined(r.Env.View.State().Servers.Get(replica.GetServerId()))) {
			continue
		}
		var chunks repo.Bitmap
		if chunks, err = r.mapReplica(ctx, replica, size, since); err == nil && (best == nil || count(chunks) < count(best)) {
			best = chunks
		}
	}
	if best == nil {
		return nil, err
	}
	return best, nil
}

func count(b repo.Bitmap) (n int) {
	for _, octet := range b {
		n += bits.OnesCount8(octet)
	}
	return n
}

func (r *snapshotMapper) mapReplica(ctx context.Context, replica *argonv1.Replica, size int64, since uint64) (all repo.Bitmap, err error) {
	var there backups.DataSource = backups.Data{Env: r.Env}
	if replica.GetServerId() != r.Env.ServerID {
		if there, err = r.Env.Peers.Peer(replica.GetServerId()); err != nil {
			return nil, err
		}
	}
	for window := range volume.SplitRanges([]volume.Range{{End: size}}, backups.MapWindow) {
		bounded, cancel := context.WithTimeout(ctx, volumes.ReplicaTimeout)
		res, err := there.MapSnapshot(bounded, &peerv1.MapSnapshotRequest{
			VolumeId: r.VolumeID, ReplicaId: replica.GetId(), SnapshotId: r.SnapshotID,
			Offset: uint64(window.Start), Length: uint64(window.Len()), Since: since,
		})
		cancel()
		if err != nil {
			return nil, err
		}
		if got, want := len(res.GetBitmap()), len(repo.NewBitmap(window.Len())); got != want {
			return nil, fmt.Errorf("replica %d returned a bitmap of %d bytes instead of %d", replica.GetId(), got, want)
		}
		all = append(all, res.GetBitmap()...)
	}
	return all, nil
}
