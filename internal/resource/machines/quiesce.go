package machines

import (
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
)

// QuiesceMachine freezes a guest's file systems until the caller cancels the call or disconnects,
// or the freeze times out. The file systems are always thawed afterwards. For an app instance or a
// file server in a container, the call flushes the volumes and then fails as if there were no agent.
func (s Service) QuiesceMachine(
	ctx context.Context, req *argonv1.QuiesceMachineRequest, stream resource.Sender[argonv1.QuiesceMachineResponse],
) error {
	m, here, err := findWorkload(ctx, s.Env, req.GetName(), func(*catalogv1.Machine) error { return nil })
	if err != nil {
		return err
	}
	if !here {
		return s.Env.CallMachineServer(ctx, m, func(ctx context.Context, machines peer.Machines) error {
			there, err := machines.QuiesceMachine(ctx, req)
			return resource.CopyResponses(there, err, stream.Send)
		})
	}
	f, err := s.Freezer.FreezeLocal(ctx, s.Env, m)
	if err != nil {
		return s.Env.GuestError(m, "file systems", err)
	}
	defer f.Release()
	if err := stream.Send(&argonv1.QuiesceMachineResponse{}); err != nil {
		return err
	}
	if <-f.Ended; ctx.Err() != nil {
		return nil
	}
	return resource.Errorf(resource.ReasonTimeout, "%s: guest file system freeze timed out after %v; thawed",
		subject(m), s.Freezer.Limit)
}
