package mirror

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file decides which server may use a replica (docs/decisions/0067). The decision is made once
// per connection, so it costs nothing per read or write.

const (
	// maxEpoch is the highest epoch that a peer may claim. It is far above any real epoch, and far
	// below integer overflow.
	maxEpoch = 1 << 48
	// releaseGrace is how long a former primary's connections to the replicas stay open. The delay
	// is needed because a primary first releases the volume in the catalog, and only then tells the
	// replicas that its session ended cleanly.
	releaseGrace = 5 * time.Second
	// lookupTimeout is how long a request waits for the volume's catalog record to allow it.
	lookupTimeout = 10 * time.Second
	// confinedMemory is the limit, in bytes, on the request buffers that one confined server (see
	// Peer.MayInspect) may use across all replicas on this server.
	confinedMemory = 512 << 20
	// turnTime is the longest turn of a request. It is short, so that the requests for a hung disk hardly delay others.
	turnTime = 20 * time.Millisecond
)

// budget holds the limits that all connections from one server share.
type budget struct {
	requests *replica.Budget
	// Promises have their own turns, so that they never wait behind I/O.
	promises *pace.Turns
}

func (s *Store) budgetOf(serverID string) budget {
	requests := &replica.Budget{Memory: semaphore.NewWeighted(confinedMemory), Turns: pace.NewTurns(turnTime)}
	b, _ := s.budgets.LoadOrStore(serverID, budget{requests, pace.NewTurns(turnTime)})
	return b.(budget)
}

// Peer is the authenticated server at the other end of a replica connection.
type Peer struct {
	ServerID string
	// MayInspect allows the server to seal and inspect a replica of a volume that it has not
	// attached, as `volume promote` does. It never allows reading or writing. A server without
	// MayInspect is called confined. A confined server also cannot grow a replica or take a snapshot
	// unless the volume's record calls for that.
	MayInspect bool
}

// Serve serves a peer's connection to a replica on this server, and closes the connection on
// return. The connection ends shortly after the volume is released or attached elsewhere.
func (s *Store) Serve(ctx context.Context, nc net.Conn, peer Peer) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	return replica.Serve(ctx, nc, s.Replicas, func(hello context.Context, g wire.Greeting) (replica.Access, error) {
		v, err := s.recentRecord(hello, g.VolumeID, func(v *catalogv1.Volume) bool { return v.GetEpoch() >= g.Epoch })
		if err != nil {
			return replica.Access{}, fmt.Errorf("look up the attachment of volume %s: %w: %w", g.VolumeID, replica.ErrDenied, err)
		}
		access, err := accessTo(v, peer, g.Epoch)
		access.ServerID = peer.ServerID
		if !peer.MayInspect {
			access.Check = func(h wire.Header) error { return s.checkRequest(ctx, g.VolumeID, h) }
			access.Budget = s.budgetOf(peer.ServerID).requests
		}
		if access.ReadWrite {
			watching.Go(func() {
				if s.awaitDetach(ctx, g.VolumeID, g.Epoch) && backoff.Sleep(ctx, releaseGrace) == nil {
					hangUp()
				}
			})
		}
		return access, err
	})
}

// ServePromises serves a connection on which another server requests promises, and closes the
// connection on return.
//
// It refuses while the view shows that the other server's lease has expired. The voters then have a
// quorum and treat that server's workloads as fenced. They may stop a workload or move its floating
// IP, neither of which seals a replica.
func (s *Store) ServePromises(ctx context.Context, nc net.Conn, serverID string) error {
	alive := func() bool { return s.View.ServerAlive(serverID) }
	return replica.ServePromises(ctx, nc, s.Replicas, serverID, s.budgetOf(serverID).promises, alive)
}

// accessTo returns what a peer that claims an epoch may do with the volume's replicas.
func accessTo(v *catalogv1.Volume, peer Peer, epoch uint64) (replica.Access, error) {
	switch {
	case epoch > maxEpoch:
		return replica.Access{}, fmt.Errorf("epoch %d is out of range: %w", epoch, replica.ErrDenied)
	case epoch < v.GetEpoch():
		return replica.Access{}, &wire.SealedError{Epoch: v.GetEpoch()}
	case epoch == v.GetEpoch() && v.GetAttachment() != nil && v.GetAttachment().GetServerId() == peer.ServerID:
		return replica.Access{Epoch: epoch, ReadWrite: true}, nil
	case peer.MayInspect:
		return replica.Access{Epoch: v.GetEpoch()}, nil
	}
	return replica.Access{}, fmt.Errorf("volume %s is not attached to server %s in epoch %d: %w",
		v.GetMeta().GetId(), peer.ServerID, epoch, replica.ErrDenied)
}

// checkRequest returns an error if a request would take disk space that the volume's record does not account for.
func (s *Store) checkRequest(ctx context.Context, volumeID string, h wire.Header) error {
	switch h.Verb {
	case wire.Resize, wire.BeginSync:
		return s.checkRecord(ctx, volumeID, fmt.Sprintf("a size of %d bytes", h.Len), func(v *catalogv1.Volume) bool {
			return uint64(h.Len) <= max(v.GetSizeBytes(), v.GetDesiredSizeBytes())
		})
	case wire.Snapshot: // The snapshot may just have been removed from the record. The replica's agent then deletes it.
		return s.checkRecord(ctx, volumeID, fmt.Sprint("snapshot ", h.Snapshot), func(v *catalogv1.Volume) bool {
			return h.Snapshot < v.GetNextSnapshotId()
		})
	}
	return nil
}

// checkRecord returns replica.ErrDenied unless the volume's record allows something.
func (s *Store) checkRecord(ctx context.Context, volumeID, what string, allows func(*catalogv1.Volume) bool) error {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	v, err := s.recentRecord(ctx, volumeID, allows)
	if err != nil {
		return fmt.Errorf("look up volume %s: %w: %w", volumeID, replica.ErrDenied, err)
	}
	if !allows(v) {
		return fmt.Errorf("the record of volume %s does not allow %s: %w", volumeID, what, replica.ErrDenied)
	}
	return nil
}

// recentRecord returns the volume's cached record if the supports callback accepts that record.
// Otherwise it returns the latest record. The cache is often stale, because a new primary can
// connect before the cache shows the new attachment.
//
// To get the latest record, recentRecord waits for a cache update and makes a quorum read at the
// same time. It uses the first result. It tries both because a server failure may have stalled
// either the cache or the read.
func (s *Store) recentRecord(ctx context.Context, volumeID string, supports func(*catalogv1.Volume) bool) (*catalogv1.Volume, error) {
	fromView := func() *catalogv1.Volume {
		if v := s.View.Volume(volumeID); supports(v) {
			return v
		}
		return nil
	}
	if v := fromView(); v != nil {
		return v, nil
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		if s.awaitView(ctx, volumeID, func(v *catalogv1.Volume) bool { return v != nil && supports(v) }) {
			cancel()
		}
	})
	v, err := s.Catalog.GetVolume(ctx, volumeID)
	if err != nil {
		if v := fromView(); v != nil {
			return v, nil
		}
	}
	return v, err
}

// awaitDetach waits until the volume's attachment in the given epoch has ended, and reports whether
// that happened before ctx was done. It keeps waiting while the cached volume record still shows an
// earlier epoch.
func (s *Store) awaitDetach(ctx context.Context, volumeID string, epoch uint64) bool {
	return s.awaitView(ctx, volumeID, func(v *catalogv1.Volume) bool {
		return v != nil && (v.GetEpoch() > epoch || v.GetEpoch() == epoch && v.GetAttachment() == nil)
	})
}

// awaitView waits until the met callback returns true for the volume's cached record, which may be
// nil. It reports whether that happened before ctx was done.
func (s *Store) awaitView(ctx context.Context, volumeID string, met func(*catalogv1.Volume) bool) bool {
	for {
		changed := s.View.VolumeChanged(volumeID)
		if met(s.View.Volume(volumeID)) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}
