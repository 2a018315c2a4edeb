package backend

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	agentvolume "github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/volume/ceph/rbd"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/local"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Volumes implements resource.Volumes.
type Volumes struct {
	Agent  *agent.Agent
	Mirror *mirror.Store
	RBD    *rbd.Store
	Local  *local.Store
	Disks  *replica.Disks
}

const inspectTimeout = 5 * time.Second

// Connect implements resource.Volumes.
func (v Volumes) Connect(ctx context.Context, volumeID string) (resource.Connection, error) {
	c, err := v.Agent.Connect(ctx, volumeID)
	if err != nil {
		return nil, err
	}
	return connection{c}, nil
}

type connection struct{ *agentvolume.Connection }

// URI implements resource.Connection; see the NBD project's doc/uri.md.
func (c connection) URI() string { return nbdURI(c.Disk()) }

func (c connection) Err() error { return WithRemedies(c.Connection.Err()) }

func nbdURI(d hypervisor.Disk) string {
	path := url.URL{Path: "/" + d.Export}
	return "nbd+unix://" + path.EscapedPath() + "?" + url.Values{"socket": {d.Socket}}.Encode()
}

// Inspect implements resource.Volumes. Connecting to a replica seals the replica with the connection's
// epoch, and a new epoch would fence the primary. Inspect therefore uses an epoch that the replica
// has already seen. The only side effect is that a primary at that epoch must start a new session
// with the replica.
func (v Volumes) Inspect(ctx context.Context, vol *catalogv1.Volume, r *argonv1.Replica) (resource.ReplicaState, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	epoch := vol.GetEpoch()
	link, info, err := v.Mirror.Dial(ctx, vol, r, epoch)
	var sealed *wire.SealedError
	if errors.As(err, &sealed) {
		epoch = sealed.Epoch
		link, info, err = v.Mirror.Dial(ctx, vol, r, epoch)
	}
	if err != nil {
		return resource.ReplicaState{}, fmt.Errorf("replica %d: %w", r.GetId(), err)
	}
	link.Close(false)
	return resource.ReplicaState{Incarnation: info.Incarnation, Sealed: epoch, Complete: info.Health == wire.Good}, nil
}

// Report implements resource.Volumes.
func (v Volumes) Report() (*peerv1.ListReplicasResponse, error) {
	replicas, disks, unreadable := v.Disks.Report()
	files, err := v.Local.Report()
	return &peerv1.ListReplicasResponse{Replicas: append(replicas, files...), Disks: disks, UnreadableVolumeIds: unreadable}, err
}

// OpenSnapshot implements resource.Volumes.
func (v Volumes) OpenSnapshot(volumeID string, replicaID, snapshotID uint32) (resource.SnapshotView, error) {
	rep, err := v.Mirror.Replicas.Get(volumeID, replicaID)
	if err != nil {
		return nil, resource.Errorf(resource.ReasonNotFound, "%w", err)
	}
	view, err := rep.OpenSnapshot(snapshotID)
	if err != nil {
		return nil, err
	}
	return snapshotView{view, rep.Pin()}, nil
}

// OpenExternalSnapshot implements resource.Volumes.
func (v Volumes) OpenExternalSnapshot(
	ctx context.Context, vol *catalogv1.Volume, snapshot, base *argonv1.Snapshot,
) (resource.ExternalSnapshotView, error) {
	view, err := v.RBD.OpenSnapshot(ctx, vol, snapshot, base)
	if err != nil {
		return nil, err // Avoid returning a nil pointer in a non-nil interface.
	}
	return view, nil
}

// snapshotView adapts a layer.View to stream.Snapshot.
type snapshotView struct {
	*layer.View
	unpin func()
}

// Close implements resource.SnapshotView.
func (v snapshotView) Close() error {
	v.unpin()
	return v.View.Close()
}

// Changed implements stream.Snapshot.
func (v snapshotView) Changed(since uint64, off, n, grain int64, bits []byte) error {
	if since == 0 {
		return v.HasData(off, n, grain, bits)
	}
	return v.View.Changed(since, off, n, grain, bits)
}
