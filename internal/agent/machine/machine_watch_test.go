package machine

import (
	"context"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// slowGuest reports that it is paused, but calls a hook before it answers.
type slowGuest struct {
	hypervisor.Guest
	beforeReply func()
}

func (g slowGuest) Status(context.Context) (hypervisor.Status, error) {
	g.beforeReply()
	return hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}, nil
}

// A stale status reply does not mark a guest as paused if it resumed during the query.
func TestStaleStatusIsIgnored(t *testing.T) {
	for _, resumed := range []bool{true, false} {
		a, g := newReconciler(reconcile.Env{Log: agenttest.Logger(), Now: time.Now}, Options{}), newGuest("m-1", nil, guestSeen{})
		g.handle = slowGuest{beforeReply: func() {
			if resumed {
				a.table.update(func() { g.setStatus(hypervisor.Status{State: hypervisor.Running}, a.Now()) })
			}
		}}
		if err := a.table.refreshStatus(t.Context(), g); err != nil {
			t.Fatal(err)
		}
		if runs := g.status.State == hypervisor.Running; runs != resumed {
			t.Errorf("resumed = %v, but cached status is %v", resumed, g.status)
		}
	}
}

func (slowGuest) Resume(context.Context) error { return nil }

// If a guest's process was reported as halted (stopped by a signal) during a migration handover,
// resuming the guest clears that state. Otherwise the guest would be killed as halted.
func TestResumeClearsHalt(t *testing.T) {
	a, g := newReconciler(reconcile.Env{Log: agenttest.Logger(), Now: time.Now, Tick: time.Second}, Options{}), newGuest("m-1", nil, guestSeen{phase: guestPhase{is: handingOver}})
	g.handle = slowGuest{beforeReply: func() {}}
	g.setStatus(hypervisor.Status{State: hypervisor.Halted}, time.Now().Add(-haltTimeout))
	if err := a.migrations.resumeGuest(t.Context(), g); err != nil {
		t.Fatal(err)
	}
	if g.isHalted(noon.Add(time.Hour)) || g.status.State != hypervisor.Running {
		t.Errorf("after resume: status %v", g.status)
	}
}
