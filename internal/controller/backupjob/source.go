package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"sync"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file reads a snapshot, and finds the chunks that have changed since the previous backup.

// replicaTimeout bounds one request to another server's replica.
const replicaTimeout = time.Minute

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
	r := &replicaReader{job: j, volumeID: s.volume.GetMeta().GetId(), snapshotID: s.GetId()}
	source = repo.Source{Size: int64(s.GetSizeBytes()), Read: r.read, Base: previous.GetBlob()}
	if source.Data, err = r.bitmap(ctx, source.Size, 0); err == nil && previous != nil {
		source.Changed, err = r.bitmap(ctx, source.Size, previous.GetGeneration())
	}
	return source, func() {}, err
}

// replicaReader reads a snapshot from whichever replicas have it, so that a backup survives the loss,
// the move or the corruption of one. It is safe for concurrent use.
type replicaReader struct {
	*job
	volumeID   string
	snapshotID uint32
	failed     sync.Map // IDs of the replicas that have failed a request
}

var errNoReplica = errors.New("no live server has the snapshot")

// replicas returns the replicas that currently have the snapshot, best first: secondaries before the
// primary, and local before remote.
func (r *replicaReader) replicas() []*argonv1.Replica {
	st := r.View.State()
	v := st.Volumes.Get(r.volumeID)
	list := slices.DeleteFunc(slices.Clone(v.GetReplicas()), func(replica *argonv1.Replica) bool {
		return record.BeingRemoved(replica) || !placement.Alive(st, replica.GetServerId()) ||
			!slices.Contains(record.Snapshot(v, r.snapshotID).GetReplicaIds(), replica.GetId())
	})
	cost := func(replica *argonv1.Replica) (cost int) {
		_, failed := r.failed.Load(replica.GetId())
		serving := v.GetAttachment().GetServerId() == replica.GetServerId() && !record.ForMaintenance(v.GetAttachment())
		for _, drawback := range []bool{failed, !record.InSync(replica), serving, replica.GetServerId() != r.ServerID} {
			if cost *= 2; drawback {
				cost++
			}
		}
		return cost
	}
	slices.SortFunc(list, func(a, b *argonv1.Replica) int { return cmp.Compare(cost(a), cost(b)) })
	return list
}

func (r *replicaReader) read(ctx context.Context, p []byte, off int64) error {
	err := errNoReplica
	for _, replica := range r.replicas() {
		if err = r.readReplica(ctx, replica, p, off); err == nil {
			break
		}
		r.failed.Store(replica.GetId(), true)
	}
	return err
}

func (r *replicaReader) readReplica(ctx context.Context, replica *argonv1.Replica, p []byte, off int64) error {
	if replica.GetServerId() == r.ServerID { // This avoids a copy.
		view, err := r.Volumes.OpenSnapshot(r.volumeID, replica.GetId(), r.snapshotID)
		if err != nil {
			return err
		}
		defer view.Close()
		return view.ReadAt(p, off)
	}
	return r.fetch(ctx, replica, p, func(ctx context.Context, there backups.DataSource) ([]byte, error) {
		res, err := there.ReadSnapshot(ctx, &peerv1.ReadSnapshotRequest{
			VolumeId: r.volumeID, ReplicaId: replica.GetId(), SnapshotId: r.snapshotID, Offset: uint64(off), Length: uint64(len(p)),
		})
		return res.GetData(), err
	})
}

// fetch fills p with the response of a replica's server.
func (r *replicaReader) fetch(
	ctx context.Context, replica *argonv1.Replica, p []byte,
	call func(context.Context, backups.DataSource) ([]byte, error),
) (err error) {
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	var there backups.DataSource = backups.Data{Env: r.Env}
	if replica.GetServerId() != r.ServerID {
		if there, err = r.Peers.Peer(replica.GetServerId()); err != nil {
			return err
		}
	}
	data, err := call(ctx, there)
	if copy(p, data); err == nil && len(data) != len(p) {
		return fmt.Errorf("replica %d returned %d bytes instead of %d", replica.GetId(), len(data), len(p))
	}
	return err
}

// bitmap returns the chunks that were written in generation since or later, or that have data if since
// is 0.
//
// Each replica's answer is a superset of the truth, and a rebuilt replica reports everything as changed.
// The smallest answer therefore keeps a backup incremental after a failover.
func (r *replicaReader) bitmap(ctx context.Context, size int64, since uint64) (best repo.Bitmap, err error) {
	err = errNoReplica
	for _, replica := range r.replicas() {
		if best != nil && (since == 0 || record.Confined(r.View.State().Servers.Get(replica.GetServerId()))) {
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

func (r *replicaReader) mapReplica(ctx context.Context, replica *argonv1.Replica, size int64, since uint64) (all repo.Bitmap, err error) {
	for window := range volume.SplitRanges([]volume.Range{{End: size}}, backups.MapWindow) {
		part := repo.NewBitmap(window.Len())
		err := r.fetch(ctx, replica, part, func(ctx context.Context, there backups.DataSource) ([]byte, error) {
			res, err := there.MapSnapshot(ctx, &peerv1.MapSnapshotRequest{
				VolumeId: r.volumeID, ReplicaId: replica.GetId(), SnapshotId: r.snapshotID,
				Offset: uint64(window.Start), Length: uint64(window.Len()), Since: since,
			})
			return res.GetBitmap(), err
		})
		if err != nil {
			return nil, err
		}
		all = append(all, part...)
	}
	return all, nil
}
