package mirror

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Store implements volume.Store for the mirror on one server. It manages the local replicas and the
// attachments made on this server.
type Store struct {
	ServerID, ClusterID string
	Replicas            replica.Manager
	// Connect dials another server's data port.
	Connect func(ctx context.Context, serverID, protocol string) (net.Conn, error)
	Catalog Catalog
	View    View
	// Servers returns the number of servers in the cluster. That number determines how often a
	// volume starts a new generation. If Servers is nil, the default interval is used.
	Servers func() int
	// Group synchronizes the volumes of a machine that are snapshotted together.
	Group Group
	// Note is called with volume events for the operator. May be nil.
	Note func(volumeID string, n volume.Note)
	Log  *slog.Logger

	remotes   sync.Map // *Remote by server ID
	promisers sync.Map // *promiseClient by server ID
	budgets   sync.Map // budget by server ID
}

var (
	_ volume.Store   = (*Store)(nil)
	_ volume.Layered = (*Store)(nil)
	_ Dialer         = (*Store)(nil)

	_ volume.Promiser = (*Attachment)(nil)
)

// Name implements volume.NamedStore.
func (s *Store) Name() argonv1.VolumeStore { return argonv1.VolumeStore_VOLUME_STORE_MIRROR }

// List implements volume.Store.
func (s *Store) List() map[string][]uint32 {
	list := map[string][]uint32{}
	for _, i := range s.Replicas.List() {
		list[i.VolumeID] = append(list[i.VolumeID], i.ReplicaID)
	}
	return list
}

// Create implements volume.Store.
func (s *Store) Create(spec volume.ReplicaSpec) (volume.CreateResult, error) {
	r := replica.CreateSpec{
		VolumeID: spec.VolumeID, ReplicaID: spec.ReplicaID, Disk: spec.Disk, Size: int64(spec.SizeBytes),
		Behind: spec.Behind,
	}
	if b := spec.Base; b != nil {
		r.Base = layer.BaseRef{Image: b.GetImageId(), Volume: b.GetVolumeId(), Snapshot: b.GetSnapshotId()}
	}
	info, err := s.Replicas.Create(r)
	made := volume.CreateResult{Incarnation: info.Incarnation}
	if spec.Base != nil && !spec.Behind {
		made.EqualBefore = FirstGeneration
	}
	return made, err
}

// Remove implements volume.Store.
func (s *Store) Remove(volumeID string, replicaID uint32) error {
	return s.Replicas.Remove(volumeID, replicaID)
}

// Used implements volume.Store.
func (s *Store) Used(volumeID string, replicaID uint32) (u volume.Used, err error) {
	r, err := s.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return u, err
	}
	u.Bytes, u.Snapshots, err = r.Usage()
	u.Flattened, u.BaseDamaged = r.Flattened()
	return u, err
}

// Inspect implements volume.Layered.
func (s *Store) Inspect(volumeID string, replicaID uint32) (volume.ReplicaInfo, error) {
	r, err := s.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return volume.ReplicaInfo{}, err
	}
	in := volume.ReplicaInfo{
		Based: r.Based(), Compactable: r.Compactable(), Pinned: r.Pinned(), Unverified: r.Unverified(), NeedsScrub: r.NeedsScrub(),
	}
	for _, s := range r.Snapshots() {
		in.Snapshots = append(in.Snapshots, s.ID)
	}
	return in, nil
}

// DeleteSnapshot implements volume.Layered.
func (s *Store) DeleteSnapshot(volumeID string, replicaID, snapshotID uint32) error {
	r, err := s.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return err
	}
	return r.Forget(snapshotID)
}

// Compact implements volume.Layered.
func (s *Store) Compact(ctx context.Context, volumeID string, replicaID uint32) (more bool, err error) {
	r, err := s.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return false, err
	}
	return r.Compact(ctx)
}

// Recompute implements volume.Layered.
func (s *Store) Recompute(volumeID string, replicaID uint32) (more bool, err error) {
	r, err := s.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return false, err
	}
	return r.Recompute()
}

// Flatten implements volume.Layered.
func (s *Store) Flatten(ctx context.Context, volumeID string, replicaID uint32) (more bool, err error) {
	r, err := s.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return false, err
	}
	return r.Flatten(ctx)
}

// rollIntervalPerServer scales the interval between a volume's generations with the cluster's size:
// each server adds this much to the interval. Starting a generation costs one catalog write. With
// 20 active volumes per server, this limits the whole cluster to 200 such writes per second.
const rollIntervalPerServer = 100 * time.Millisecond

// RollEvery returns how long a volume uses one generation in a cluster of the given size
// (docs/decisions/0050).
func RollEvery(servers int) time.Duration {
	return max(DefaultConfig().RollEvery, time.Duration(servers)*rollIntervalPerServer)
}

func (s *Store) rollEvery() time.Duration {
	if s.Servers == nil {
		return RollEvery(0)
	}
	return RollEvery(s.Servers())
}

// Attach implements volume.Store.
func (s *Store) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	config := DefaultConfig()
	config.Continue = req.GuestRuns
	var group Group = NoBarrier{}
	if req.MachineID != "" {
		group = s.Group
	}
	a, err := Attach(ctx, Options{
		VolumeID:    req.VolumeID,
		Primary:     volume.Primary{ServerID: s.ServerID, MachineID: req.MachineID},
		Epoch:       req.Epoch,
		MoveAttempt: req.MoveAttempt,
		Catalog:     s.Catalog,
		View:        s.View,
		Dialer:      s,
		Promise:     s.promise,
		Config:      config,
		RollEvery:   s.rollEvery,
		Group:       group,
		Log:         s.Log,
		Note: func(n volume.Note) {
			if s.Note != nil {
				s.Note(req.VolumeID, n)
			}
		},
	})
	if err != nil {
		return nil, err // Avoid returning a nil pointer in a non-nil interface.
	}
	return a, nil
}

// Dial implements Dialer for both local and remote replicas.
func (s *Store) Dial(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica, epoch uint64) (Link, wire.Info, error) {
	if r.GetServerId() == s.ServerID {
		return s.dialLocal(ctx, v.GetMeta().GetId(), r.GetId(), epoch)
	}
	serverID := r.GetServerId()
	remote, _ := s.remotes.LoadOrStore(serverID, &Remote{
		Connect:    func(ctx context.Context) (net.Conn, error) { return s.Connect(ctx, serverID, wire.Protocol) },
		ExtraConns: ExtraConnsFor(runtime.GOMAXPROCS(0)),
	})
	return remote.(*Remote).Link(ctx, wire.Greeting{
		ClusterID: s.ClusterID, VolumeID: v.GetMeta().GetId(), ReplicaID: r.GetId(), Epoch: epoch,
	})
}

// promise is the PromiseFunc for both local and remote replicas.
func (s *Store) promise(ctx context.Context, volumeID string, at Location, epoch uint64, d time.Duration) error {
	if at.ServerID == s.ServerID {
		r, err := s.Replicas.Get(volumeID, at.ReplicaID)
		if err != nil {
			return err
		}
		return r.Promise(ctx, epoch, s.ServerID, d)
	}
	client, _ := s.promisers.LoadOrStore(at.ServerID, newPromiseClient(s.View, func(ctx context.Context) (net.Conn, error) {
		return s.Connect(ctx, at.ServerID, wire.PromiseProtocol)
	}))
	return client.(*promiseClient).promise(ctx, wire.Greeting{
		ClusterID: s.ClusterID, VolumeID: volumeID, ReplicaID: at.ReplicaID, Epoch: epoch,
	}, d)
}

// dialLocal opens a link to a local replica. If the replica's disk hangs, dialLocal returns when
// ctx is done. A session that opens after that stays unused until the next session replaces it.
func (s *Store) dialLocal(ctx context.Context, volumeID string, replicaID uint32, epoch uint64) (Link, wire.Info, error) {
	r, err := s.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return nil, wire.Info{}, err
	}
	var (
		session *replica.Session
		info    wire.Info
		sealed  = make(chan error, 1)
	)
	go func() {
		var err error
		session, info, err = r.AwaitSeal(ctx, epoch, s.ServerID)
		sealed <- err
	}()
	select {
	case err = <-sealed:
	case <-ctx.Done():
		return nil, wire.Info{}, fmt.Errorf("open local replica %d: %w", replicaID, ctx.Err())
	}
	if err != nil {
		return nil, wire.Info{}, err
	}
	return NewLocalLink(session), info, nil
}
