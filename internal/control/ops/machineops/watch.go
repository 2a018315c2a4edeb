package machineops

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/apiview"
)

// WatchMachine streams a machine, as the API presents it, each time the machine changes.
func (s Machines) WatchMachine(ctx context.Context, req *argonv1.WatchMachineRequest, stream ops.Sender[argonv1.WatchMachineResponse]) error {
	return ops.Watch(ctx, s.Parts, func(st *catalog.State) (*argonv1.MachineView, error) {
		m, ok := ops.ByName(&st.Machines, req.GetName())
		if !ok {
			return nil, ops.NotFound("machine", req.GetName())
		}
		return apiview.Machine(st, m), nil
	}, func(v *argonv1.MachineView) error { return stream.Send(&argonv1.WatchMachineResponse{Machine: v}) })
}
