package rpc

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (volumeHandler) CloneVolume(context.Context, *connect.Request[argonv1.CloneVolumeRequest]) (*connect.Response[argonv1.CloneVolumeResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.VolumeService.CloneVolume is not implemented"))
}
