package clusterops

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/whatif"
)

// simulationTimeout limits how long one what-if simulation may use a server's CPU.
const simulationTimeout = time.Minute

// Simulator runs what-if simulations on the current catalog.
type Simulator struct {
	Parts *ops.Parts
	// Running is set during a simulation. All Simulators of a server must share it.
	Running *atomic.Bool
}

// Simulate predicts the effect of losing or adding servers.
func (s Simulator) Simulate(ctx context.Context, req *argonv1.SimulateRequest) (*argonv1.SimulateResponse, error) {
	if req.GetAdd() > whatif.MaxServers || len(req.GetLose()) > whatif.MaxServers {
		return nil, ops.Invalidf("too many servers to add or lose (limit %d)", whatif.MaxServers)
	}
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if !s.Running.CompareAndSwap(false, true) {
		return nil, ops.Errorf(ops.ReasonTooMany, "another simulation is running on this server: try again when it has finished")
	}
	defer s.Running.Store(false)
	bounded, cancel := context.WithTimeout(ctx, simulationTimeout)
	defer cancel()
	res, err := whatif.Simulate(bounded, st, s.Parts.Now(), req)
	var unknown *whatif.UnknownError
	switch {
	case errors.As(err, &unknown):
		return nil, ops.NewError(&argonv1.ErrorDetail{Reason: ops.ReasonNotFound, Kind: "server", Name: unknown.Name}, err)
	case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
		return nil, ops.Errorf(ops.ReasonTimeout, "simulation timed out after %v; a backup file can be simulated without this limit", simulationTimeout)
	}
	return res, err
}
