package machine

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// shutDownPoll is how often ShutDown checks whether all guests have exited.
const shutDownPoll = 50 * time.Millisecond

// ShutDown gracefully stops every guest on this server and prevents new guests from starting. It
// returns when no guest is left or ctx is done. The machines' desired state does not change, so
// they start again here or on another server. The agent's Run must be active. ShutDown cannot be
// undone.
func (rc *Reconciler) ShutDown(ctx context.Context) {
	rc.table.mu.Lock()
	rc.table.leaving = true
	rc.table.mu.Unlock()
	tick := time.NewTicker(shutDownPoll)
	defer tick.Stop()
	for {
		rc.jobs.Wake()
		guests, err := rc.drivers.Guests(ctx)
		if err == nil && len(guests) == 0 {
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// withMachinesOrderedOff returns the catalog with a pending move request on each machine that must
// not run on the server, so that its guest is stopped and no new one is started. These are the
// machines that a cluster shutdown holds and, if leaving is set, all other machines. That aborts their
// migrations, which might use up the time for a graceful shutdown. A file server outlasts its clients.
// hasGuest reports whether a machine has a guest on this server.
func withMachinesOrderedOff(st *catalog.State, serverID string, leaving bool, hasGuest func(machineID string) bool) *catalog.State {
	if !leaving && st.Cluster.GetShutdown() == nil {
		return st
	}
	next := st.Clone()
	for m := range st.MachinesOn(serverID) {
		if record.IsFileServer(m.GetSpec()) && hasGuest(m.GetMeta().GetId()) && hasActiveClients(st, m, leaving, hasGuest) {
			continue
		}
		if reconcile.AssignedTo(m, serverID) && (record.HeldByShutdown(st.Cluster, m) || leaving) {
			m = proto.CloneOf(m)
			workload.RequestMove(m.Assignment, time.Time{})
			next.Machines.Put(m.GetMeta().GetId(), m)
		}
	}
	return next
}

// hasActiveClients reports whether a workload that is being shut down may still have to write its
// cached data to a file server. A server that is leaving considers only its own guests, because it
// may lack the quorum to learn about others.
func hasActiveClients(st *catalog.State, fileServer *catalogv1.Machine, leaving bool, hasGuest func(machineID string) bool) bool {
	for m := range st.InProjectOf(fileServer).MachinesSharing(fileServer.GetMeta().GetName()) {
		if hasGuest(m.GetMeta().GetId()) || !leaving && !record.AtRest(m) && st.Leases.Has(m.GetAssignment().GetServerId()) {
			return true
		}
	}
	return false
}

// explainShutdown adds the reason to the observation of a machine that a cluster shutdown stops.
func explainShutdown(o observation, c *argonv1.Cluster, m *catalogv1.Machine) observation {
	if (o.state == stateStopping || o.state == stateStopped) && record.ToRun(m) && record.HeldByShutdown(c, m) {
		o.reason = workload.ShutdownReason
	}
	return o
}

// desiredHere returns the desired state on this server of a machine record from the catalog, taking
// a cluster shutdown into account.
func desiredHere(c *argonv1.Cluster, m *catalogv1.Machine) argonv1.DesiredState {
	if record.ToRun(m) && record.HeldByShutdown(c, m) {
		return argonv1.DesiredState_DESIRED_STATE_STOPPED
	}
	return record.DesiredHere(m)
}
