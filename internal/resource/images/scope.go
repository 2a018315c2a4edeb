package images

import (
	"context"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// CheckImageAccess returns an error unless the given confined server may fetch the image. A server
// that stores the image makes this call before it sends the image to a confined server.
func (s Service) CheckImageAccess(ctx context.Context, req *peerv1.CheckImageAccessRequest) (*peerv1.CheckImageAccessResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if req.GetServerId() == "" {
		return nil, resource.Invalidf("check image access: server_id is required")
	}
	fetcher, ref := resource.Scope{State: st, ConfinedTo: req.GetServerId()}, resource.ObjectRef{Kind: "image", Key: req.GetId()}
	if !fetcher.Has(ref) {
		return nil, fetcher.ErrNotAssigned(ref)
	}
	return &peerv1.CheckImageAccessResponse{}, nil
}
