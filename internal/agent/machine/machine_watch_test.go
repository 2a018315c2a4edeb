package machine

import (
	"context"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// slowGuest stands still, and says so only after something has happened.
type slowGuest struct {
	hypervisor.Guest
	happens func()
}

func (g slowGuest) Status(context.Context) (hypervisor.Status, error) {
	g.happens()
	return hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}, nil
}

// A guest that goes on while it is asked how it does is not taken for one that stands still.
func TestAnswerFromBefore(t *testing.T) {
	for _, goesOn := range []bool{true, false} {
		a, g := newReconciler(reconcile.Env{Log: agenttest.Logger(), Now: time.Now}, Options{}), newGuest("m-1", nil, guestSeen{})
		g.handle = slowGuest{happens: func() {
			if goesOn {
				a.table.note(func() { g.does(hypervisor.Status{State: hypervisor.Running}, a.Now()) })
			}
		}}
		if err := a.table.ask(t.Context(), g); err != nil {
			t.Fatal(err)
		}
		if runs := g.status.State == hypervisor.Running; runs != goesOn {
			t.Errorf("it went on: %v; it is taken for %v", goesOn, g.status)
		}
	}
}

func (slowGuest) Resume(context.Context) error { return nil }

// A guest that was halted while it was handed over, and goes on, is halted no more: it would be killed for that.
func TestGoesOnAfterHalt(t *testing.T) {
	a, g := newReconciler(reconcile.Env{Log: agenttest.Logger(), Now: time.Now, Tick: time.Second}, Options{}), newGuest("m-1", nil, guestSeen{phase: guestPhase{is: handingOver}})
	g.handle = slowGuest{happens: func() {}}
	g.does(hypervisor.Status{State: hypervisor.Halted}, time.Now().Add(-haltedFor))
	if err := a.migrations.goOn(t.Context(), g); err != nil {
		t.Fatal(err)
	}
	if !g.haltedAt.IsZero() || g.status.State != hypervisor.Running {
		t.Errorf("it goes on, and is taken for %v, halted since %v", g.status, g.haltedAt)
	}
}
