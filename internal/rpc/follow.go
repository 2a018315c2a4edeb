package rpc

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// maxFollowStreams limits the FollowCatalog streams of one confined server. It needs one, but the
// streams of dead connections count until a ping fails.
const maxFollowStreams = 16

type catalogService struct{ *API }

// FollowCatalog tells a server what concerns it, and nobody else.
func (s catalogService) FollowCatalog(ctx context.Context, stream *connect.BidiStream[argonv1.FollowCatalogRequest, argonv1.FollowCatalogResponse]) error {
	p, err := s.parts()
	if err != nil {
		return err
	}
	if id := scopeOf(ctx, p.View.State()).confinedTo; id != "" {
		if !s.followers.Acquire(id, 1, maxFollowStreams) {
			return failure(reasonUnavailable, "server %s has too many catalog streams (limit: %d)", id, maxFollowStreams)
		}
		defer s.followers.Release(id, 1)
	}
	err = p.View.Serve(ctx, callerOf(ctx).ID, stream, stream)
	if errors.Is(err, catalog.ErrPart) {
		return failure(reasonUnavailable, "%w", err)
	}
	return err
}
