package machine

import (
	"context"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	"github.com/argon-cluster/argon/internal/network/publish"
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

// busyQEMU is a driver with one guest, whose first status query fails. Like QEMU's monitor, it serves one connection.
type busyQEMU struct {
	hypervisor.Hypervisor
	connected bool
}

func (d *busyQEMU) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	if d.connected {
		return nil, context.DeadlineExceeded
	}
	d.connected = true
	g, err := d.Hypervisor.Adopt(ctx, id)
	return &busyGuest{Guest: g}, err
}

type busyGuest struct {
	hypervisor.Guest
	asked bool
}

func (g *busyGuest) Status(ctx context.Context) (hypervisor.Status, error) {
	if !g.asked {
		g.asked = true
		return hypervisor.Status{}, context.DeadlineExceeded
	}
	return g.Guest.Status(ctx)
}

func TestAdoptionIsRetried(t *testing.T) {
	driver := &busyQEMU{Hypervisor: &fake.Hypervisor{}}
	if _, err := driver.Start(t.Context(), hypervisor.Spec{ID: "m-1"}); err != nil {
		t.Fatal(err)
	}
	a := newReconciler(reconcile.Env{Log: agenttest.Logger(), Now: time.Now, Tick: time.Second}, Options{})
	g := newGuest("m-1", driver, guestSeen{})
	if err := a.adopt(t.Context(), "m", nil, g); err == nil || g.adopted {
		t.Fatal("the guest was adopted without its status")
	}
	if err := a.adopt(t.Context(), "m", nil, g); err != nil || !g.adopted {
		t.Errorf("the second attempt failed: %v", err)
	}
}

type exitedGuest struct{ hypervisor.Guest }

func (exitedGuest) Done() <-chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}

// A change of the published ports can run after the guest has been reaped.
func TestExitedGuestKeepsNoPorts(t *testing.T) {
	ports := publish.NewGuests("S", nil)
	rc := &Reconciler{ports: ports}
	m := &catalogv1.Machine{Spec: &argonv1.MachineSpec{Ports: []*argonv1.PublishedPort{{GuestPort: 80}}}}
	if err := rc.forward(t.Context(), m, &guest{id: "M-1", handle: exitedGuest{}}); err != nil || len(ports.Backends()) > 0 {
		t.Errorf("got %v, and the backends %v", err, ports.Backends())
	}
}
