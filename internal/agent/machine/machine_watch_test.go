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
	happens func()
}

func (g slowGuest) Status(context.Context) (hypervisor.Status, error) {
	g.happens()
	return hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}, nil
}

// A stale status reply does not mark a guest as paused if it resumed during the query.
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
			t.Errorf("resumed = %v, but cached status is %v", goesOn, g.status)
		}
	}
}

func (slowGuest) Resume(context.Context) error { return nil }

// A guest that was halted during a handover and then resumes is no longer considered halted.
// Otherwise it would be killed.
func TestGoesOnAfterHalt(t *testing.T) {
	a, g := newReconciler(reconcile.Env{Log: agenttest.Logger(), Now: time.Now, Tick: time.Second}, Options{}), newGuest("m-1", nil, guestSeen{phase: guestPhase{is: handingOver}})
	g.handle = slowGuest{happens: func() {}}
	g.does(hypervisor.Status{State: hypervisor.Halted}, time.Now().Add(-haltedFor))
	if err := a.migrations.goOn(t.Context(), g); err != nil {
		t.Fatal(err)
	}
	if !g.haltedAt.IsZero() || g.status.State != hypervisor.Running {
		t.Errorf("after resume: status %v, halted since %v", g.status, g.haltedAt)
	}
}
