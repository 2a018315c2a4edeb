package machine

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/workload"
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

// withMachinesOrderedOff returns a copy of the catalog in which every machine on the server has a
// pending move request, so that its guest is stopped and no new one is started.
func withMachinesOrderedOff(st *catalog.State, serverID string) *catalog.State {
	next := st.Clone()
	for m := range st.MachinesOn(serverID) {
		if m.GetAssignment().GetServerId() == serverID && m.GetAssignment().GetMigration() == nil {
			m = proto.CloneOf(m)
			workload.RequestMove(m.Assignment, time.Time{})
			next.Machines.Put(m.GetMeta().GetId(), m)
		}
	}
	return next
}
