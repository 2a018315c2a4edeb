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

// This file empties a server that stops: machines move to others, or are shut down.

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
	// leaveParallel is how many machines of a server that stops move at once.
	leaveParallel = 4
	// nothingMoves is after what time without a machine on its way those that are
	// left are taken to have nowhere to go.
	nothingMoves = 3 * time.Second
	// markTimeout bounds a change of this server's own record, and markPause is
	// between two attempts.
	markTimeout = 2 * time.Second
	markPause   = time.Second
	// shutdownRiskPoll is how often a stopping server checks whether the cluster still depends on it.
	shutdownRiskPoll = 200 * time.Millisecond
	// quorumTimeout is how long a stopping server waits for the catalog before it assumes that quorum is lost.
	quorumTimeout = 10 * time.Second
)

// Leave prepares an orderly stop of the server with the same checks as a drain. Machines migrate if they
// can and are shut down through their guests otherwise. Leave then waits for resyncs from this server and
// for its vote to move, and reports what will still become unavailable. A stop cannot be refused, so all
// of this ends after timeout; with 0 nothing is waited for. The agent must be running.
func (c *Coordinator) Leave(ctx context.Context, timeout time.Duration) {
	st := c.View.State()
	if timeout <= 0 || st == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	moves := machinesOn(st, c.ServerID) > 0 && othersTake(st, c.ServerID)
	announced := (moves || hasTemporaryRisk(st, c.ServerID)) && c.announceLeaving(ctx)
	if announced && moves {
		c.Log.Info("this server stops: its machines move to others", "machines", machinesOn(st, c.ServerID))
		// Half of the time is left for those that do not move.
		moving, cancel := context.WithTimeout(ctx, timeout/2)
		awaitMoves(moving, c.View, c.ServerID, nothingMoves)
		cancel()
	}
	if n := machinesOn(c.View.State(), c.ServerID); n > 0 && ctx.Err() == nil {
		c.Log.Info("this server stops: machines that did not move are shut down", "machines", n)
		c.guests.ShutDown(ctx)
	}
	if announced {
		c.awaitSafeShutdown(ctx)
	}
	c.reportShutdownRisks(ctx)
}

// announceLeaving drains this server until its next start, and reports whether that was recorded.
func (c *Coordinator) announceLeaving(ctx context.Context) bool {
	err := c.mark(ctx, func(r *argonv1.Server) error {
		if r.GetDrain() != nil {
			return catalog.ErrUnchanged
		}
		r.Drain = &argonv1.Drain{Since: timestamppb.Now(), Parallel: leaveParallel, Leaving: true}
		return nil
	})
	if err != nil {
		c.Log.Warn("the cluster was not told that this server stops", "err", err)
	}
	return err == nil
}

// hasTemporaryRisk reports whether waiting would make the shutdown of a server safer.
func hasTemporaryRisk(st *catalog.State, serverID string) bool {
	return slices.ContainsFunc(placement.ShutdownRisks(st, serverID), func(r placement.ShutdownRisk) bool { return r.Temporary })
}

// awaitSafeShutdown waits until no temporary shutdown risk is left, or until ctx ends. It also gives up
// when the catalog stops answering, as it does when all servers are stopped together.
func (c *Coordinator) awaitSafeShutdown(ctx context.Context) {
	for hasTemporaryRisk(c.View.State(), c.ServerID) {
		bounded, cancel := context.WithTimeout(ctx, quorumTimeout)
		err := c.View.Sync(bounded)
		// A change of voters fails some requests at once; only silence means that quorum is lost.
		silent := err != nil && bounded.Err() != nil
		cancel()
		if silent || backoff.Sleep(ctx, shutdownRiskPoll) != nil {
			return
		}
	}
}

// reportShutdownRisks logs what becomes unavailable with this server, and records one event about it.
func (c *Coordinator) reportShutdownRisks(ctx context.Context) {
	st := c.View.State()
	risks := placement.ShutdownRisks(st, c.ServerID)
	if len(risks) == 0 || st.Servers.Len() == 1 {
		return
	}
	for _, risk := range risks {
		c.Log.Warn("this server stops although the cluster depends on it", "risk", risk.Text)
	}
	message := "stops although " + risks[0].Text
	if len(risks) > 1 {
		message += fmt.Sprintf("; %d more in its log", len(risks)-1)
	}
	c.Emit(ctx, record.ServerEvent(st.Servers.Get(c.ServerID), argonv1.Severity_SEVERITY_WARNING, "unsafe-shutdown", message))
}

// Arrive takes back that this server leaves, once it has started again.
func (c *Coordinator) Arrive(ctx context.Context) error {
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
		c.Log.Warn("the cluster still takes this server for one that leaves; trying again", "err", err)
		select {
		case <-time.After(markPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// mark changes this server's own record.
func (c *Coordinator) mark(ctx context.Context, change func(*argonv1.Server) error) error {
	ctx, cancel := context.WithTimeout(ctx, markTimeout)
	defer cancel()
	_, err := c.Store.Servers.Update(ctx, c.ServerID, change)
	return err
}

// awaitMoves waits until no machine is on a server any more, or until none has been
// on its way for a while. One may be for long without a change of the catalog, and
// others wait for their turn after it.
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

// machinesOn counts the machines that are to run on a server.
func machinesOn(st *catalog.State, serverID string) int {
	n := 0
	for m := range st.MachinesOn(serverID) {
		if m.GetAssignment().GetServerId() == serverID {
			n++
		}
	}
	return n
}

// machineMoves reports whether a machine is on its way from a server.
func machineMoves(st *catalog.State, serverID string) bool {
	for m := range st.MachinesOn(serverID) {
		if m.GetAssignment().GetServerId() == serverID && (m.GetAssignment().GetMigration() != nil || m.GetAssignment().GetMove() != nil) {
			return true
		}
	}
	return false
}

// othersTake reports whether any other server takes machines.
func othersTake(st *catalog.State, serverID string) bool {
	for id := range st.Servers.All() {
		if id != serverID && placement.Runs(st, id) {
			return true
		}
	}
	return false
}
