package rpc

import (
	"context"
	"errors"

	connect "connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (h machineHandler) ListMigrationTargets(ctx context.Context, req *connect.Request[argonv1.ListMigrationTargetsRequest]) (*connect.Response[argonv1.ListMigrationTargetsResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.ErrUnsupported)
}
