package rpc

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (imageHandler) PullImage(context.Context, *connect.Request[argonv1.PullImageRequest], *connect.ServerStream[argonv1.PullImageResponse]) error {
	return connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.ImageService.PullImage is not implemented"))
}

func (imageHandler) PruneImages(context.Context, *connect.Request[argonv1.PruneImagesRequest]) (*connect.Response[argonv1.PruneImagesResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.ImageService.PruneImages is not implemented"))
}

func (imageHandler) SetRegistry(context.Context, *connect.Request[argonv1.SetRegistryRequest]) (*connect.Response[argonv1.SetRegistryResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.ImageService.SetRegistry is not implemented"))
}

func (imageHandler) ListRegistries(context.Context, *connect.Request[argonv1.ListRegistriesRequest]) (*connect.Response[argonv1.ListRegistriesResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.ImageService.ListRegistries is not implemented"))
}

func (imageHandler) RemoveRegistry(context.Context, *connect.Request[argonv1.RemoveRegistryRequest]) (*connect.Response[argonv1.RemoveRegistryResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.ImageService.RemoveRegistry is not implemented"))
}
