package clusters

import (
	"context"
	"errors"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/resource"
)

// MaxFollowStreams limits the FollowCatalog streams of one confined server. A server needs only one
// stream. The limit is higher because a stream on a dead connection still counts until a ping
// fails.
const MaxFollowStreams = 16

// Catalog is the API service that streams catalog records to servers that do not vote.
type Catalog struct {
	Env *resource.Env
	// Followers counts the FollowCatalog streams of each confined server. All Catalog values on one
	// server must share the same counter.
	Followers *peerlimit.Counter
}

// FollowCatalog streams the catalog records that concern the calling server, and no others.
func (s Catalog) FollowCatalog(
	ctx context.Context, stream resource.Stream[peerv1.FollowCatalogRequest, peerv1.FollowCatalogResponse],
) error {
	if id := resource.CallerScope(ctx, s.Env.View.State()).ConfinedTo; id != "" {
		if !s.Followers.Acquire(id, 1, MaxFollowStreams) {
			return resource.Errorf(resource.ReasonUnavailable, "server %s has too many catalog streams (limit: %d)", id, MaxFollowStreams)
		}
		defer s.Followers.Release(id, 1)
	}
	err := s.Env.View.Serve(ctx, resource.CallerFrom(ctx).ID, stream, stream)
	if errors.Is(err, catalog.ErrPart) {
		return resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	return err
}
