package imageops

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// CheckImageAccess returns an error unless the given confined server may fetch the image. A server
// that stores the image makes this call before it sends the image to a confined server.
func (s Images) CheckImageAccess(ctx context.Context, req *argonv1.CheckImageAccessRequest) (*argonv1.CheckImageAccessResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if req.GetServerId() == "" {
		return nil, ops.Invalidf("check image access: server_id is required")
	}
	fetcher, ref := ops.Scope{State: st, ConfinedTo: req.GetServerId()}, ops.ObjectRef{Kind: "image", Key: req.GetId()}
	if !fetcher.Has(ref) {
		return nil, fetcher.ErrNotAssigned(ref)
	}
	return &argonv1.CheckImageAccessResponse{}, nil
}
