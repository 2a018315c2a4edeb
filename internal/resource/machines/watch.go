package machines

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

// WatchMachine streams a machine, as the API presents it, each time the machine changes.
func (s Service) WatchMachine(
	ctx context.Context, req *argonv1.WatchMachineRequest, stream resource.Sender[argonv1.WatchMachineResponse],
) error {
	return resource.Watch(ctx, s.Env, func(st *catalog.State) (*argonv1.MachineView, error) {
		m, ok := resource.ByName(&st.Machines, req.GetName())
		if !ok {
			return nil, resource.NotFound("machine", req.GetName())
		}
		return apiview.Machine(st, m), nil
	}, func(v *argonv1.MachineView) error { return stream.Send(&argonv1.WatchMachineResponse{Machine: v}) })
}
