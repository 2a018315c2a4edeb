package rpc

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (serverHandler) GetNicCounters(context.Context, *connect.Request[argonv1.GetNicCountersRequest]) (*connect.Response[argonv1.GetNicCountersResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.ServerService.GetNicCounters is not implemented"))
}
