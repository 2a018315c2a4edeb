package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
)

// ReplicaTimeout bounds one request to another server's replica.
const ReplicaTimeout = time.Minute

// ErrNoReplica means that a snapshot cannot be read because its servers are down.
var ErrNoReplica = errors.New("no live server has the snapshot")

// SnapshotReader reads a snapshot from whichever replicas have it, so that a backup or an export survives the loss,
// the move or the corruption of one. It is safe for concurrent use.
type SnapshotReader struct {
	Env        *resource.Env
	VolumeID   string
	SnapshotID uint32
	failed     sync.Map // IDs of the replicas that have failed a request
}

// Replicas returns the replicas that currently have the snapshot, best first: secondaries before the
// primary, and local before remote.
func (r *SnapshotReader) Replicas() []*argonv1.Replica {
	st := r.Env.View.State()
	v := st.Volumes.Get(r.VolumeID)
	list := slices.DeleteFunc(slices.Clone(v.GetReplicas()), func(replica *argonv1.Replica) bool {
		return record.BeingRemoved(replica) || !placement.Alive(st, replica.GetServerId()) ||
			!slices.Contains(record.Snapshot(v, r.SnapshotID).GetReplicaIds(), replica.GetId())
	})
	cost := func(replica *argonv1.Replica) (cost int) {
		_, failed := r.failed.Load(replica.GetId())
		serving := v.GetAttachment().GetServerId() == replica.GetServerId() && !record.ForMaintenance(v.GetAttachment())
		for _, drawback := range []bool{failed, !record.InSync(replica), serving, replica.GetServerId() != r.Env.ServerID} {
			if cost *= 2; drawback {
				cost++
			}
		}
		return cost
	}
	slices.SortFunc(list, func(a, b *argonv1.Replica) int { return cmp.Compare(cost(a), cost(b)) })
	return list
}

// ReadAt reads at most 1 MiB of whole sectors. If no replica has all of them, it combines the replicas.
func (r *SnapshotReader) ReadAt(ctx context.Context, p []byte, off int64) error {
	err, damaged := ErrNoReplica, 0
	for _, replica := range r.Replicas() {
		if err = r.readReplica(ctx, replica, p, off); err == nil {
			return nil
		}
		r.failed.Store(replica.GetId(), true)
		if errors.Is(err, volume.ErrDamaged) {
			damaged++
		}
	}
	half := len(p) / 2 / volume.SectorSize * volume.SectorSize
	if damaged < 2 || half == 0 {
		return err
	}
	if err := r.ReadAt(ctx, p[:half], off); err != nil {
		return err
	}
	return r.ReadAt(ctx, p[half:], off+int64(half))
}

func (r *SnapshotReader) readReplica(ctx context.Context, replica *argonv1.Replica, p []byte, off int64) error {
	if replica.GetServerId() == r.Env.ServerID {
		view, err := r.Env.Volumes.OpenSnapshot(r.VolumeID, replica.GetId(), r.SnapshotID)
		if err != nil {
			return err
		}
		defer view.Close()
		return view.ReadAt(p, off)
	}
	there, err := r.Env.Peers.Peer(replica.GetServerId())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, ReplicaTimeout)
	defer cancel()
	res, err := there.ReadSnapshot(ctx, &peerv1.ReadSnapshotRequest{
		VolumeId: r.VolumeID, ReplicaId: replica.GetId(), SnapshotId: r.SnapshotID, Offset: uint64(off), Length: uint64(len(p)),
	})
	switch {
	case resource.DetailOf(err).GetReason() == resource.ReasonDamaged:
		return fmt.Errorf("replica %d, offset %d: %w", replica.GetId(), off, volume.ErrDamaged)
	case err == nil && copy(p, res.GetData()) != len(p):
		return fmt.Errorf("replica %d returned %d bytes instead of %d", replica.GetId(), len(res.GetData()), len(p))
	}
	return err
}
