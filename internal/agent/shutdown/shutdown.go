package shutdown

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file drains a stopping server by migrating or shutting down its machines.

// Guests stops the guests on this server.
type Guests interface {
	// ShutDown stops all guests gracefully, and returns when none is left or ctx ends.
	ShutDown(ctx context.Context)
}

// Coordinator takes this server out of service and back. It keeps its state in the catalog.
type Coordinator struct {
	reconcile.Env
	guests Guests
}

// New returns a Coordinator.
func New(env reconcile.Env, guests Guests) *Coordinator {
	return &Coordinator{Env: env, guests: guests}
}

const (
	// leaveParallel is the number of machines that migrate concurrently off a stopping server.
	leaveParallel = 4
	// moveIdleTimeout is how long a stopping server waits while none of its machines is moving.
	// After that, it assumes that no other server can take the remaining machines.
	moveIdleTimeout = 3 * time.Second
	// markTimeout bounds an update of this server's record. markPause is the delay between
	// attempts.
	markTimeout = 2 * time.Second
	markPause   = time.Second
	// shutdownRiskPoll is how often a stopping server checks whether the cluster still depends on it.
	shutdownRiskPoll = 200 * time.Millisecond
	// quorumTimeout is how long a stopping server waits for the catalog before it assumes that quorum is lost.
	quorumTimeout = 10 * time.Second
)

// Leave prepares an orderly stop of the server, with the same checks as a drain. It migrates the
// machines that can move and gracefully shuts down the rest. It then waits until resyncs from this
// server have finished and another server has replaced it as a voter, and reports what will still
// become unavailable.
//
// A stop cannot be refused, so Leave stops waiting after timeout, and does not wait at all if
// timeout is 0. The agent must be running.
func (c *Coordinator) Leave(ctx context.Context, timeout time.Duration) {
	st := c.View.State()
	if timeout <= 0 || st == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	moves := machinesOn(st, c.ServerID) > 0 && hasMoveTarget(st, c.ServerID)
	announced := (moves || hasTemporaryRisk(st, c.ServerID)) && c.announceLeaving(ctx)
	if announced && moves {
		c.Log.Info("stopping: moving machines to other servers", "machines", machinesOn(st, c.ServerID))
		// Reserve half of the time for shutting down the machines that do not move.
		moving, cancel := context.WithTimeout(ctx, timeout/2)
		awaitMoves(moving, c.View, c.ServerID, moveIdleTimeout)
		cancel()
	}
	if n := machinesOn(c.View.State(), c.ServerID); n > 0 && ctx.Err() == nil {
		c.Log.Info("stopping: shutting down remaining machines", "machines", n)
		c.guests.ShutDown(ctx)
	}
	if announced {
		c.awaitSafeShutdown(ctx)
	}
	c.reportShutdownRisks(ctx)
}

// announceLeaving requests a drain of this server that lasts until the server next starts. It
// reports whether the request was recorded in the catalog.
func (c *Coordinator) announceLeaving(ctx context.Context) bool {
	err := c.mark(ctx, func(r *argonv1.Server) error {
		if r.GetDrain() != nil {
			return catalog.ErrUnchanged
		}
		r.Drain = &argonv1.Drain{Since: timestamppb.Now(), Parallel: leaveParallel, Leaving: true}
		return nil
	})
	if err != nil {
		c.Log.Warn("failed to announce shutdown to the cluster", "err", err)
	}
	return err == nil
}

// hasTemporaryRisk reports whether waiting would make the shutdown of a server safer.
func hasTemporaryRisk(st *catalog.State, serverID string) bool {
	return slices.ContainsFunc(placement.ShutdownRisks(st, serverID), func(r placement.ShutdownRisk) bool { return r.Temporary })
}

// awaitSafeShutdown waits until further waiting would not make the shutdown safer, or until ctx
// ends. It also returns when the catalog stops answering, as it does when all servers are stopped
// together.
func (c *Coordinator) awaitSafeShutdown(ctx context.Context) {
	for hasTemporaryRisk(c.View.State(), c.ServerID) {
		bounded, cancel := context.WithTimeout(ctx, quorumTimeout)
		err := c.View.Sync(bounded)
		// Requests can fail immediately while the set of voters changes, so only a timeout means
		// that quorum is lost.
		silent := err != nil && bounded.Err() != nil
		cancel()
		if silent || backoff.Sleep(ctx, shutdownRiskPoll) != nil {
			return
		}
	}
}

// reportShutdownRisks logs everything that will become unavailable when this server stops, and
// records one event about it.
func (c *Coordinator) reportShutdownRisks(ctx context.Context) {
	st := c.View.State()
	risks := placement.ShutdownRisks(st, c.ServerID)
	if len(risks) == 0 || st.Servers.Len() == 1 {
		return
	}
	for _, risk := range risks {
		c.Log.Warn("stopping although the cluster depends on this server", "risk", risk.Text)
	}
	message := "the server is stopping although " + risks[0].Text
	if len(risks) > 1 {
		message += fmt.Sprintf("; %d more in its log", len(risks)-1)
	}
	c.Emit(ctx, record.ServerEvent(st.Servers.Get(c.ServerID), argonv1.Severity_SEVERITY_WARNING, "unsafe-shutdown", message))
}

// Undrain lifts the drain that Leave set. It is called after the server starts again.
func (c *Coordinator) Undrain(ctx context.Context) error {
	if !c.View.State().Servers.Get(c.ServerID).GetDrain().GetLeaving() {
		return nil
	}
	for {
		err := c.mark(ctx, func(r *argonv1.Server) error {
			if !r.GetDrain().GetLeaving() {
				return catalog.ErrUnchanged
			}
			r.Drain = nil
			return nil
		})
		if err == nil {
			return nil
		}
		c.Log.Warn("failed to lift the shutdown drain; retrying", "err", err)
		select {
		case <-time.After(markPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// mark updates this server's record.
func (c *Coordinator) mark(ctx context.Context, change func(*argonv1.Server) error) error {
	ctx, cancel := context.WithTimeout(ctx, markTimeout)
	defer cancel()
	_, err := c.Store.Servers.Update(ctx, c.ServerID, change)
	return err
}

// awaitMoves waits until the server has no machines left, or until none of them has been moving for
// the given duration. It does not treat a lack of catalog changes as idleness, because one move can
// run for a long time without any change while other machines queue behind it.
func awaitMoves(ctx context.Context, view *catalog.View, serverID string, idle time.Duration) {
	pause := time.NewTimer(idle)
	defer pause.Stop()
	for {
		changed := view.Changed()
		st := view.State()
		if machinesOn(st, serverID) == 0 {
			return
		}
		if machineMoves(st, serverID) {
			pause.Reset(idle)
		}
		select {
		case <-changed:
		case <-pause.C:
			if !machineMoves(view.State(), serverID) {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// machinesOn counts the machines assigned to a server.
func machinesOn(st *catalog.State, serverID string) int {
	n := 0
	for m := range st.MachinesOn(serverID) {
		if m.GetAssignment().GetServerId() == serverID {
			n++
		}
	}
	return n
}

// machineMoves reports whether any machine is moving off a server.
func machineMoves(st *catalog.State, serverID string) bool {
	for m := range st.MachinesOn(serverID) {
		if m.GetAssignment().GetServerId() == serverID && (m.GetAssignment().GetMigration() != nil || m.GetAssignment().GetMove() != nil) {
			return true
		}
	}
	return false
}

// hasMoveTarget reports whether any other server accepts machines.
func hasMoveTarget(st *catalog.State, serverID string) bool {
	for id := range st.Servers.All() {
		if id != serverID && placement.CanRunWorkloads(st, id) {
			return true
		}
	}
	return false
}
