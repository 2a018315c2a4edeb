package backups

import (
	"context"
	"errors"
	"io"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/volume"
)

// MapWindow is the largest range, in bytes, that one request for a bitmap may cover.
const MapWindow = 1 << 40

// Data implements the operations with which servers read the data of backups and restores from each
// other. They keep the repository's key away from confined servers (invariant A3).
type Data struct{ Env *resource.Env }

type rangeRequest interface {
	GetOffset() uint64
	GetLength() uint64
}

func checkRange(req rangeRequest, alignment, limit uint64) (off, length int64, err error) {
	if req.GetOffset()%alignment != 0 || req.GetOffset() > volume.MaxSize || req.GetLength() == 0 || req.GetLength() > limit {
		return 0, 0, resource.Invalidf("invalid range of %d bytes at offset %d", req.GetLength(), req.GetOffset())
	}
	return int64(req.GetOffset()), int64(req.GetLength()), nil
}

// MapSnapshot reports which chunks of a local replica's snapshot have data or have changed.
func (s Data) MapSnapshot(_ context.Context, req *peerv1.MapSnapshotRequest) (*peerv1.MapSnapshotResponse, error) {
	off, length, err := checkRange(req, repo.ChunkSize, MapWindow)
	if err != nil {
		return nil, err
	}
	view, err := s.Env.Volumes.OpenSnapshot(req.GetVolumeId(), req.GetReplicaId(), req.GetSnapshotId())
	if err != nil {
		return nil, err
	}
	defer view.Close()
	bits := repo.NewBitmap(length)
	return &peerv1.MapSnapshotResponse{Bitmap: bits}, view.Changed(req.GetSince(), off, length, repo.ChunkSize, bits)
}

// ReadSnapshot reads up to one chunk of a local replica's snapshot.
func (s Data) ReadSnapshot(_ context.Context, req *peerv1.ReadSnapshotRequest) (*peerv1.ReadSnapshotResponse, error) {
	off, length, err := checkRange(req, volume.SectorSize, repo.ChunkSize)
	if err != nil {
		return nil, err
	}
	view, err := s.Env.Volumes.OpenSnapshot(req.GetVolumeId(), req.GetReplicaId(), req.GetSnapshotId())
	if err != nil {
		return nil, err
	}
	defer view.Close()
	data := make([]byte, length)
	if err = view.ReadAt(data, off); errors.Is(err, volume.ErrDamaged) {
		err = resource.Errorf(resource.ReasonDamaged, "%w", err)
	}
	return &peerv1.ReadSnapshotResponse{Data: data}, err
}

// withSource calls use with the blob from which a volume is being restored.
func (s Data) withSource(ctx context.Context, v *catalogv1.Volume, use func(context.Context, *repo.Blob) error) error {
	t := catalog.Named(&s.Env.View.State().BackupTargets, v.GetRestore().GetTarget())
	if t == nil {
		return resource.Errorf(resource.ReasonNotFound, "the volume is not being restored from a known backup target")
	}
	r, release, err := Open(ctx, s.Env, t)
	if err != nil {
		return err
	}
	defer release()
	blob, err := r.SharedBlob(ctx, v.GetRestore().GetBlob())
	if err == nil {
		err = use(ctx, blob)
	}
	return TargetError(s.Env, t, err)
}

// MapRestore reports which chunks of a volume's backup have data.
func (s Data) MapRestore(ctx context.Context, req *peerv1.MapRestoreRequest) (*peerv1.MapRestoreResponse, error) {
	off, length, err := checkRange(req, repo.ChunkSize, MapWindow)
	if err != nil {
		return nil, err
	}
	res := &peerv1.MapRestoreResponse{}
	return res, s.withSource(ctx, s.Env.View.State().Volumes.Get(req.GetVolumeId()),
		func(ctx context.Context, blob *repo.Blob) (err error) {
			res.Bitmap, err = blob.Map(ctx, off, length)
			return err
		})
}

// ReadRestore reads one chunk of a volume's backup.
func (s Data) ReadRestore(ctx context.Context, req *peerv1.ReadRestoreRequest) (*peerv1.ReadRestoreResponse, error) {
	res := &peerv1.ReadRestoreResponse{}
	return res, s.withSource(ctx, s.Env.View.State().Volumes.Get(req.GetVolumeId()), func(ctx context.Context, blob *repo.Blob) error {
		off := int64(min(req.GetOffset(), uint64(blob.Size())))
		res.Data = make([]byte, min(repo.ChunkSize, blob.Size()-off))
		return blob.ReadChunk(ctx, res.Data, off)
	})
}

// RestoreSource gives a volume's primary the content of the volume's backup. A server that holds the
// whole catalog reads the target itself, and any other server asks a voter.
type RestoreSource struct {
	// Env must not return nil once volumes are attached.
	Env func() *resource.Env
}

// Map returns a bitmap of the chunks that have data in a range of at most MapWindow bytes.
func (s RestoreSource) Map(ctx context.Context, v *catalogv1.Volume, off, length int64) (bits []byte, err error) {
	err = s.call(ctx, v, func(ctx context.Context, blob *repo.Blob) (err error) {
		bits, err = blob.Map(ctx, off, length)
		return err
	}, func(ctx context.Context, voter DataSource) error {
		res, err := voter.MapRestore(ctx, &peerv1.MapRestoreRequest{
			VolumeId: v.GetMeta().GetId(), Offset: uint64(off), Length: uint64(length),
		})
		bits = res.GetBitmap()
		return err
	})
	return bits, err
}

// ReadChunk fills p with the chunk at off. If the chunk is missing or corrupt, the error matches
// volume.ErrDamaged.
func (s RestoreSource) ReadChunk(ctx context.Context, v *catalogv1.Volume, p []byte, off int64) error {
	return s.call(ctx, v, func(ctx context.Context, blob *repo.Blob) error {
		return blob.ReadChunk(ctx, p, off)
	}, func(ctx context.Context, voter DataSource) error {
		res, err := voter.ReadRestore(ctx, &peerv1.ReadRestoreRequest{VolumeId: v.GetMeta().GetId(), Offset: uint64(off)})
		if copy(p, res.GetData()) < len(p) && err == nil {
			return io.ErrUnexpectedEOF
		}
		return err
	})
}

func (s RestoreSource) call(
	ctx context.Context, v *catalogv1.Volume, local func(context.Context, *repo.Blob) error,
	remote func(context.Context, DataSource) error,
) (err error) {
	env := s.Env()
	if st := env.View.State(); st.ScopeServerID == "" {
		err = Data{env}.withSource(ctx, v, local)
	} else {
		err = peer.TryVoters(st, func(server *argonv1.Server) error {
			ctx, cancel := context.WithTimeout(ctx, 2*targetTimeout)
			defer cancel()
			voter, err := env.Peers.Peer(server.GetMeta().GetId())
			if err != nil {
				return err
			}
			return remote(ctx, voter)
		})
	}
	if resource.DetailOf(err).GetReason() == resource.ReasonDamaged {
		return damageError{err}
	}
	return err
}

// damageError matches volume.ErrDamaged, and keeps the text of its cause.
type damageError struct{ error }

func (damageError) Is(target error) bool { return target == volume.ErrDamaged }

// DataSource reads the data of backups and restores on this server or through another one.
type DataSource interface {
	MapSnapshot(ctx context.Context, req *peerv1.MapSnapshotRequest) (*peerv1.MapSnapshotResponse, error)
	MapRestore(ctx context.Context, req *peerv1.MapRestoreRequest) (*peerv1.MapRestoreResponse, error)
	ReadRestore(ctx context.Context, req *peerv1.ReadRestoreRequest) (*peerv1.ReadRestoreResponse, error)
}
