package shutdown

import (
	"context"
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/schedule/clustershutdown"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file coordinates servers that stop at the same time. See docs/decisions/0083.

const (
	// announceTimeout bounds the announcement of a stop. It is short because the guests have not
	// been asked to shut down yet, and there may be no quorum.
	announceTimeout = time.Second
	// signalSkew is how long a stopping server waits for a second server to announce a stop. If one
	// does, it waits groupSkew for all the others.
	signalSkew = 100 * time.Millisecond
	groupSkew  = 2 * time.Second
	// orderTimeout is how long the catalog may be silent before a server stops waiting for the turn
	// of its guests.
	orderTimeout = 2 * time.Second
	// detachTimeout bounds the wait for the volumes of stopped guests to be detached.
	detachTimeout = 5 * time.Second
	// voterLinger is how long a voter outlasts the other servers' guests, so that those servers
	// receive the last announcements.
	voterLinger = 500 * time.Millisecond
)

// announceStop tells other servers that this one is stopping, and reports whether it did.
func (c *Coordinator) announceStop(ctx context.Context, guestsStopped bool) bool {
	if c.View.State().Servers.Len() == 1 {
		return false
	}
	ctx, cancel := c.View.WithTimeout(ctx, announceTimeout)
	defer cancel()
	err := c.mark(ctx, func(r *argonv1.Server) error {
		r.Stop = &argonv1.ServerStop{RunId: c.run.DaemonID, GuestsStopped: guestsStopped}
		return nil
	})
	if err != nil {
		c.Log.Warn("failed to announce the stop to other servers", "err", err)
	}
	return err == nil
}

// awaitOtherStops gives servers that were signaled together with this one time to announce it.
func (c *Coordinator) awaitOtherStops(ctx context.Context) {
	others := func(st *catalog.State) bool { return othersStopping(st, c.ServerID) }
	if !c.await(ctx, signalSkew, others) && (c.catalogSilent(ctx, c.View.Timeout(announceTimeout)) || !others(c.View.State())) {
		return
	}
	c.await(ctx, groupSkew, func(st *catalog.State) bool { return record.ShuttingDown(st.Cluster) })
}

// awaitClusterShutdown returns when a cluster shutdown is in progress or ctx ends. A voter begins
// the shutdown once all servers are stopping.
func (c *Coordinator) awaitClusterShutdown(ctx context.Context) {
	for ctx.Err() == nil {
		changed := c.View.Changed()
		st := c.View.State()
		if record.ShuttingDown(st.Cluster) {
			return
		}
		if isVoter(st, c.ServerID) && allStopping(st) {
			if err := c.beginClusterShutdown(ctx); err != nil {
				c.Log.Warn("failed to begin a cluster shutdown; retrying", "err", err)
				_ = backoff.Sleep(ctx, shutdownRiskPoll) // The loop checks ctx.
				continue
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (c *Coordinator) beginClusterShutdown(ctx context.Context) error {
	ctx, cancel := c.View.WithTimeout(ctx, markTimeout)
	defer cancel()
	first := false
	cluster, err := c.Store.ChangeCluster(ctx, func(cluster *argonv1.Cluster) {
		if first = !record.ShuttingDown(cluster); first {
			cluster.Shutdown = clustershutdown.Begin(cluster.GetShutdown(), catalog.NewID(), c.Now())
		}
	})
	if err != nil {
		return fmt.Errorf("update the cluster record: %w", err)
	}
	if first {
		c.Emit(ctx, clustershutdown.Event(cluster, "cluster-shutdown-started",
			"all servers are stopping; stopping all workloads by priority"))
	}
	return nil
}

func (c *Coordinator) shuttingDown() bool { return record.ShuttingDown(c.View.State().Cluster) }

// awaitOrderedStop waits until a cluster shutdown has stopped this server's workloads. It returns
// early if there is no shutdown, or no quorum to advance it.
func (c *Coordinator) awaitOrderedStop(ctx context.Context) {
	for c.shuttingDown() && hasActiveWorkloads(c.View.State(), c.ServerID) {
		if c.catalogSilent(ctx, c.View.Timeout(orderTimeout)) || backoff.Sleep(ctx, shutdownRiskPoll) != nil {
			return
		}
	}
}

// awaitAtRest waits until this server's machines are reported as stopped and their volumes are detached,
// which needs quorum and the volumes' replicas.
func (c *Coordinator) awaitAtRest(ctx context.Context) {
	c.await(ctx, c.View.Timeout(detachTimeout), func(st *catalog.State) bool {
		for v := range st.VolumesOn(c.ServerID) {
			if a := v.GetAttachment(); a.GetServerId() == c.ServerID && a.GetMachineId() != "" {
				return false
			}
		}
		return !hasActiveWorkloads(st, c.ServerID)
	})
}

// awaitDependents waits until the stopping guests of other servers no longer need this server, or
// until ctx ends. Without quorum it cannot learn that they have stopped, and waits until ctx ends:
// they may still be writing to replicas here.
func (c *Coordinator) awaitDependents(ctx context.Context) {
	waited := false
	for ctx.Err() == nil {
		changed := c.View.Changed()
		if !hasDependents(c.View.State(), c.ServerID) {
			break
		}
		if !waited {
			c.Log.Info("stopping: waiting for the guests of other servers to shut down")
			waited = true
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	if (waited || c.shuttingDown()) && isVoter(c.View.State(), c.ServerID) {
		_ = backoff.Sleep(ctx, voterLinger) // The server stops either way.
	}
}

// await waits until the view satisfies ok, and reports whether it did so before the timeout and the
// end of ctx.
func (c *Coordinator) await(ctx context.Context, timeout time.Duration, ok func(*catalog.State) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		changed := c.View.Changed()
		if ok(c.View.State()) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

func stopping(st *catalog.State, serverID string) bool {
	return record.ServerStopping(st.Servers.Get(serverID), st.Leases.Get(serverID))
}

func isVoter(st *catalog.State, serverID string) bool {
	return st.Servers.Get(serverID).GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER
}

// othersStopping reports whether another server has begun to stop and may still have guests.
func othersStopping(st *catalog.State, serverID string) bool {
	for id := range st.Leases.All() {
		if id != serverID && stopping(st, id) && !st.Servers.Get(id).GetStop().GetGuestsStopped() {
			return true
		}
	}
	return false
}

// allStopping reports whether at least two servers have a lease and all of them are stopping. It is
// false if st is a filtered view, which lacks leases.
func allStopping(st *catalog.State) bool {
	for id := range st.Leases.All() {
		if !stopping(st, id) {
			return false
		}
	}
	return st.ScopeServerID == "" && st.Leases.Len() > 1
}

func hasActiveWorkloads(st *catalog.State, serverID string) bool {
	for m := range st.MachinesOn(serverID) {
		if m.GetAssignment().GetServerId() == serverID && !record.AtRest(m) {
			return true
		}
	}
	return false
}

// stoppingGuests reports whether a server's guests are being stopped, because the server is
// stopping or the cluster is shutting down.
func stoppingGuests(st *catalog.State, serverID string) bool {
	if stopping(st, serverID) {
		return !st.Servers.Get(serverID).GetStop().GetGuestsStopped()
	}
	return record.ShuttingDown(st.Cluster) && placement.Alive(st, serverID) && hasActiveWorkloads(st, serverID)
}

// hasDependents reports whether another server needs the given one until its own guests have
// stopped: for a replica of a volume that it has attached, for quorum, or for Ceph's daemons.
func hasDependents(st *catalog.State, serverID string) bool {
	for v := range st.VolumesOn(serverID) {
		if primary := v.GetAttachment().GetServerId(); primary != serverID && stoppingGuests(st, primary) {
			return true
		}
	}
	forQuorum := isVoter(st, serverID) && (!quorumRemains(st, serverID) || record.ShuttingDown(st.Cluster))
	if !forQuorum && !driver.Deployed(st).RunsOn(serverID) {
		return false
	}
	for id := range st.Leases.All() {
		if id != serverID && stoppingGuests(st, id) {
			return true
		}
	}
	return false
}

// quorumRemains reports whether there is quorum without the given server and the other servers that
// are stopping.
func quorumRemains(st *catalog.State, serverID string) bool {
	voters, _ := placement.VoterIDs(st)
	up := 0
	for _, id := range voters {
		if id != serverID && placement.Alive(st, id) && !stopping(st, id) {
			up++
		}
	}
	return up > len(voters)/2
}
