package whatif

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// simulationTimeout limits how long one what-if simulation may use a server's CPU.
const simulationTimeout = time.Minute

// Simulator runs what-if simulations on the current catalog.
type Simulator struct {
	Env *resource.Env
	// Running is set during a simulation. All Simulators of a server must share it.
	Running *atomic.Bool
}

// Simulate predicts the effect of losing or adding servers.
func (s Simulator) Simulate(ctx context.Context, req *argonv1.SimulateRequest) (*argonv1.SimulateResponse, error) {
	if req.GetAdd() > MaxServers || len(req.GetLose()) > MaxServers {
		return nil, resource.Invalidf("too many servers to add or lose (limit %d)", MaxServers)
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if !s.Running.CompareAndSwap(false, true) {
		return nil, resource.Errorf(resource.ReasonTooMany, "another simulation is running on this server: try again when it has finished")
	}
	defer s.Running.Store(false)
	bounded, cancel := context.WithTimeout(ctx, simulationTimeout)
	defer cancel()
	res, err := Simulate(bounded, st, s.Env.Now(), req)
	switch unknown, isUnknown := errors.AsType[*UnknownError](err); {
	case isUnknown:
		return nil, resource.NewError(&argonv1.ErrorDetail{Reason: resource.ReasonNotFound, Kind: "server", Name: unknown.Name}, err)
	case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
		return nil, resource.Errorf(resource.ReasonTimeout,
			"simulation timed out after %v; a backup file can be simulated without this limit", simulationTimeout)
	}
	return res, err
}
