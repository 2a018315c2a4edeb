package rpc

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (resourceHandler) ConvertCompose(context.Context, *connect.Request[argonv1.ConvertComposeRequest]) (*connect.Response[argonv1.ConvertComposeResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.ResourceService.ConvertCompose is not implemented"))
}
