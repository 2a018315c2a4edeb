package rpc

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (machineHandler) PauseMachine(context.Context, *connect.Request[argonv1.PauseMachineRequest]) (*connect.Response[argonv1.PauseMachineResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.MachineService.PauseMachine is not implemented"))
}

func (machineHandler) UnpauseMachine(context.Context, *connect.Request[argonv1.UnpauseMachineRequest]) (*connect.Response[argonv1.UnpauseMachineResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("argon.v1.MachineService.UnpauseMachine is not implemented"))
}
