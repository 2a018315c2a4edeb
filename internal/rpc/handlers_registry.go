package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/images"
)

func (h imageHandler) PullImage(ctx context.Context, req *argonv1.PullImageRequest, stream *connect.ServerStream[argonv1.PullImageResponse]) error {
	return serverStream(ctx, req, stream, h.api.images, images.Service.PullImage)
}

func (h imageHandler) PruneImages(ctx context.Context, req *argonv1.PruneImagesRequest) (*argonv1.PruneImagesResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.PruneImages)
}

func (h imageHandler) SetRegistry(ctx context.Context, req *argonv1.SetRegistryRequest) (*argonv1.SetRegistryResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.SetRegistry)
}

func (h imageHandler) ListRegistries(ctx context.Context, req *argonv1.ListRegistriesRequest) (*argonv1.ListRegistriesResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.ListRegistries)
}

func (h imageHandler) RemoveRegistry(ctx context.Context, req *argonv1.RemoveRegistryRequest) (*argonv1.RemoveRegistryResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.RemoveRegistry)
}
