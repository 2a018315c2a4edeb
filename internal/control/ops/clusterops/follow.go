package clusterops

import (
	"context"
	"errors"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// MaxFollowStreams limits the FollowCatalog streams of one confined server. A server needs only one
// stream. The limit is higher because a stream on a dead connection still counts until a ping
// fails.
const MaxFollowStreams = 16

// Catalog is the API service that streams catalog records to servers that do not vote.
type Catalog struct {
	Parts *ops.Parts
	// Followers counts the FollowCatalog streams of each confined server. All Catalog values on one
	// server must share the same counter.
	Followers *peerlimit.Counter
}

// FollowCatalog streams the catalog records that concern the calling server, and no others.
func (s Catalog) FollowCatalog(ctx context.Context, stream ops.Stream[argonv1.FollowCatalogRequest, argonv1.FollowCatalogResponse]) error {
	if id := ops.CallerScope(ctx, s.Parts.View.State()).ConfinedTo; id != "" {
		if !s.Followers.Acquire(id, 1, MaxFollowStreams) {
			return ops.Errorf(ops.ReasonUnavailable, "server %s has too many catalog streams (limit: %d)", id, MaxFollowStreams)
		}
		defer s.Followers.Release(id, 1)
	}
	err := s.Parts.View.Serve(ctx, ops.CallerFrom(ctx).ID, stream, stream)
	if errors.Is(err, catalog.ErrPart) {
		return ops.Errorf(ops.ReasonUnavailable, "%w", err)
	}
	return err
}
