package machine

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/workload"
)

// shutDownPoll is how often it is looked whether guests have ended.
const shutDownPoll = 50 * time.Millisecond

// ShutDown stops every guest here through the guest, as an order to stop its
// machine would, and starts none any more. It returns when none is left, or with
// ctx. What is wanted of the machines does not change: they start again, here or
// elsewhere. Run must be running; there is no way back.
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

// withNobodyHere is the catalog as if each machine here had the order to leave:
// its guest is stopped, and none is started.
func withNobodyHere(st *catalog.State, serverID string) *catalog.State {
	next := st.Clone()
	for m := range st.MachinesOn(serverID) {
		if m.GetAssignment().GetServerId() == serverID && m.GetAssignment().GetMigration() == nil {
			m = proto.CloneOf(m)
			workload.OrderMove(m.Assignment, time.Time{})
			next.Machines.Put(m.GetMeta().GetId(), m)
		}
	}
	return next
}
