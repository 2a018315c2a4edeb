package shutdown

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file drains a stopping server by migrating or shutting down its machines.

// Guests stops the guests on this server.
type Guests interface {
	// ShutDown stops all guests gracefully, and returns when none is left or ctx ends.
	ShutDown(ctx context.Context)
}

// Coordinator takes this server out of service before a shutdown, and returns it to service after
// the next start. It keeps its state in the catalog.
type Coordinator struct {
	reconcile.Env
	guests Guests
	run    Run
}

// Run identifies the current run of this server.
type Run struct {
	// DaemonID is the run ID in the server's lease.
	DaemonID string
	// StartID is the value for Server.start_id.
	StartID string
}

// New returns a Coordinator.
func New(env reconcile.Env, guests Guests, run Run) *Coordinator {
	return &Coordinator{Env: env, guests: guests, run: run}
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
// If all servers are stopping, or a cluster shutdown is in progress, nothing migrates and the guests
// stop by priority. In any case, Leave waits for other stopping servers that depend on this one.
//
// A stop cannot be refused, so Leave stops waiting after timeout, and does not wait at all if
// timeout is 0. The agent must be running.
func (c *Coordinator) Leave(ctx context.Context, timeout time.Duration) {
	if timeout <= 0 || c.View.State() == nil {
		return
	}
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// Reserve half of the time for shutting down the machines that remain.
	firstHalf, endFirstHalf := context.WithTimeout(ctx, timeout/2)
	defer endFirstHalf()
	// The steps of a drain use a context that ends when the whole cluster is shutting down.
	draining, endDrain := context.WithCancel(ctx)
	defer endDrain()

	announced := c.announceStop(ctx, false)
	watcher.Go(func() {
		defer endDrain()
		c.awaitClusterShutdown(ctx)
	})
	if announced {
		c.awaitOtherStops(draining)
	}
	drained := !c.shuttingDown() && c.drain(draining, timeout/2)
	c.awaitOrderedStop(firstHalf)
	if n := machinesOn(c.View.State(), c.ServerID); n > 0 && ctx.Err() == nil {
		c.Log.Info("stopping: shutting down remaining machines", "machines", n)
		c.guests.ShutDown(ctx)
	}
	// An announcement that timed out may have taken effect. A single server makes none.
	if st := c.View.State(); announced || stopping(st, c.ServerID) || st.Servers.Len() == 1 {
		c.awaitAtRest(ctx)
		c.announceStop(ctx, true)
	}
	if drained {
		c.awaitSafeShutdown(draining)
	}
	c.awaitDependents(ctx)
	if !c.shuttingDown() {
		c.reportShutdownRisks(ctx)
	}
}

// drain requests a drain if one would help, and waits up to timeout for machines to move. It reports
// whether the request was recorded.
func (c *Coordinator) drain(ctx context.Context, timeout time.Duration) bool {
	st := c.View.State()
	moves := machinesOn(st, c.ServerID) > 0 && hasMoveTarget(st, c.ServerID)
	// The drain also keeps the machines of other stopping servers from moving here.
	needed := moves || hasTemporaryRisk(st, c.ServerID) || othersStopping(st, c.ServerID)
	if !needed || !c.announceLeaving(ctx) {
		return false
	}
	if moves {
		c.Log.Info("stopping: moving machines to other servers", "machines", machinesOn(st, c.ServerID))
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		awaitMoves(ctx, c.View, c.ServerID, c.View.Timeout(moveIdleTimeout))
	}
	return true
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
	if err != nil && ctx.Err() == nil {
		c.Log.Warn("failed to announce shutdown to the cluster", "err", err)
	}
	return err == nil
}

// hasTemporaryRisk reports whether stopping a server now carries a risk that will pass if the
// server waits.
func hasTemporaryRisk(st *catalog.State, serverID string) bool {
	return slices.ContainsFunc(placement.ShutdownRisks(st, serverID), func(r placement.ShutdownRisk) bool { return r.Temporary })
}

// awaitSafeShutdown waits until further waiting would not make the shutdown safer, or until ctx
// ends. It also returns when the catalog stops answering.
func (c *Coordinator) awaitSafeShutdown(ctx context.Context) {
	for hasTemporaryRisk(c.View.State(), c.ServerID) {
		if c.catalogSilent(ctx, quorumTimeout) || backoff.Sleep(ctx, shutdownRiskPoll) != nil {
			return
		}
	}
}

// catalogSilent reports whether the catalog fails to answer before the timeout or the end of ctx.
// Requests can fail immediately while the set of voters changes, so only a timeout means that quorum
// is lost.
func (c *Coordinator) catalogSilent(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return c.View.Sync(ctx) != nil && ctx.Err() != nil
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

// Arrive withdraws the announcements that Leave made, and records that the server has started. Each
// daemon calls it once. It retries until it succeeds or ctx ends.
func (c *Coordinator) Arrive(ctx context.Context) error {
	for {
		err := c.recordArrival(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			c.Log.Warn("failed to record the server's start; retrying", "err", err)
		}
		if backoff.Sleep(ctx, markPause) != nil {
			return ctx.Err()
		}
	}
}

func (c *Coordinator) recordArrival(ctx context.Context) error {
	ctx, cancel := c.View.WithTimeout(ctx, markTimeout)
	defer cancel()
	if err := c.View.Sync(ctx); err != nil {
		return fmt.Errorf("read the catalog: %w", err)
	}
	return c.mark(ctx, func(r *argonv1.Server) error {
		return arrive(r, c.run, c.View.State().Cluster.GetShutdown().GetId())
	})
}

// arrive updates the record of a server whose daemon has started, or returns catalog.ErrUnchanged.
// shutdownID identifies the cluster shutdown in progress, and is empty if there is none.
func arrive(r *argonv1.Server, run Run, shutdownID string) error {
	if r.GetStop() != nil && r.GetStop().GetRunId() == run.DaemonID {
		return catalog.ErrUnchanged // This daemon is already stopping.
	}
	if r.GetStop() == nil && r.GetStartId() == run.StartID && !r.GetDrain().GetLeaving() {
		return catalog.ErrUnchanged // Only the daemon has restarted.
	}
	if r.GetDrain().GetLeaving() {
		r.Drain = nil
	}
	r.Stop, r.StartId, r.StartedDuringShutdown = nil, run.StartID, shutdownID
	return nil
}

// mark updates this server's record.
func (c *Coordinator) mark(ctx context.Context, change func(*argonv1.Server) error) error {
	ctx, cancel := c.View.WithTimeout(ctx, markTimeout)
	defer cancel()
	_, err := c.Store.Servers.Update(ctx, c.ServerID, change)
	return err
}

// awaitMoves waits until the server has no machines left, or until no machine has been moving for
// the given duration. A period without catalog changes does not count as idle time. One move can
// run for a long time without changing the catalog, while other machines wait for their turn.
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
