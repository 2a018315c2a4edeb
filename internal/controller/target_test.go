package controller

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// targetCluster runs one instance on five servers, until the instance has a failover target.
type targetCluster struct{ *appCluster }

func newTargetCluster(t *testing.T) targetCluster {
	app := webApp()
	app.Spec.Instances = new(uint32(1))
	r := targetCluster{newAppCluster(t, app, "a", "b", "c", "d", "e")}
	r.Cluster.SchemaVersion = catalog.FailoverSchema
	r.advance(5 * time.Second)
	if r.target() == "" || r.target() == r.home() {
		t.Fatalf("the instance is on %q, with the target %q", r.home(), r.target())
	}
	return r
}

func (r targetCluster) only() (m *catalogv1.Machine) {
	for m = range r.Machines.Values() {
	}
	return m
}

func (r targetCluster) home() string   { return r.only().GetAssignment().GetServerId() }
func (r targetCluster) target() string { return r.only().GetFailoverTarget().GetServerId() }

func TestFailoverGoesToTheTarget(t *testing.T) {
	for range 10 { // The target depends on the instance's random ID.
		r := newTargetCluster(t)
		lost, target := r.home(), r.target()
		r.Leases.Delete(lost)
		r.advance(5 * time.Second)
		if r.home() != target || r.target() == "" || r.target() == lost || r.target() == target {
			t.Fatalf("after the loss of %s with the target %s: on %q, with the target %q", lost, target, r.home(), r.target())
		}
	}
}

func TestTargetOutlastsItsReboot(t *testing.T) {
	r := newTargetCluster(t)
	target := r.target()
	r.Leases.Delete(target)
	if r.advance(time.Minute); r.target() != target {
		t.Errorf("the target has changed from %s to %q within the grace period", target, r.target())
	}
	if r.advance(10 * time.Minute); r.target() == target || r.target() == "" {
		t.Errorf("the target is %q after the grace period of %s", r.target(), target)
	}
}

func TestDrainWaitsForTheTarget(t *testing.T) {
	for name, tc := range map[string]struct {
		report *catalogv1.FailoverTarget
		wait   time.Duration
	}{
		"ready":  {&catalogv1.FailoverTarget{ReadyImageIds: []string{"i"}}, 0},
		"silent": {&catalogv1.FailoverTarget{}, prepareTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTargetCluster(t)
			home := r.home()
			r.Servers.Get(home).Drain = &argonv1.Drain{Since: timestamppb.New(r.now)}
			if r.advance(time.Minute); r.home() != home || r.only().GetAssignment().GetMove() != nil {
				t.Fatal("the instance has stopped before its target was ready")
			}
			proto.Merge(r.only().GetFailoverTarget(), tc.report)
			if r.advance(tc.wait + 5*time.Second); r.home() == home {
				t.Error("the instance has not moved")
			}
		})
	}
}

// Rebalancing chooses the emptiest server, whichever is the target, and stops the instance only when that server is ready.
func TestBalanceWaitsForTheTarget(t *testing.T) {
	r := newTargetCluster(t)
	id, home, empty := r.only().GetMeta().GetId(), r.home(), ""
	for _, server := range []string{"a", "b", "c", "d", "e"} {
		if empty == "" && server != home && server != r.target() {
			empty = server
			continue
		}
		m := r.machine("big-"+server, server, wantsRun, isRunning)
		m.Spec.MemoryBytes, m.Spec.Rebalance = 10*gib, argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER
	}
	r.Machines.Get(id).Spec.MemoryBytes, r.Apps.Get("g").Spec.Template.MemoryBytes = 3*gib, 3*gib
	r.Cluster.Settings.Balance = argonv1.Balance_BALANCE_AUTO
	balance := func() *catalogv1.Machine {
		for range 3 {
			r.advance(10 * time.Second)
			r.balance()
		}
		return r.Machines.Get(id)
	}
	m := balance()
	if m.GetAssignment().GetEpoch() != 1 || m.GetFailoverTarget().GetServerId() != empty {
		t.Fatalf("want a running instance with the target %s: %v", empty, m)
	}
	m.FailoverTarget.ReadyImageIds = []string{"i"}
	if on := balance().GetAssignment().GetServerId(); on != empty {
		t.Errorf("the instance is on %s, want %s", on, empty)
	}
}

func TestExcludedTargetNeverLearnsOfTheNextImage(t *testing.T) {
	r := newTargetCluster(t)
	excluded, app := r.target(), updated(r.Apps.Get("g"), "v2")
	app.Spec.ServerLabels = map[string]string{"vault": "yes"}
	r.Servers.Get(r.home()).Meta.Labels = app.GetSpec().GetServerLabels()
	r.only().Status.State = argonv1.MachineState_MACHINE_STATE_FAILED
	r.Apps.Put("g", app)
	writes := 0
	for _, a := range r.plan(time.Second) {
		for _, put := range a.Put {
			if m, ok := put.(*catalogv1.Machine); ok {
				if writes++; m.GetFailoverTarget().GetServerId() == excluded {
					t.Errorf("%s, and keeps the target %s", a.Why, excluded)
				}
			}
		}
	}
	if writes == 0 {
		t.Error("the instance has not changed")
	}
}

func (r targetCluster) report(report *catalogv1.FailoverTarget) {
	m := proto.CloneOf(r.only())
	m.FailoverTarget = r.TargetAfter(m, report)
	r.Machines.Put(m.GetMeta().GetId(), m)
	r.advance(5 * time.Second)
}

func TestFailedTargetsAreAvoided(t *testing.T) {
	r := newTargetCluster(t)
	home, failed := r.home(), map[string]bool{}
	r.report(&catalogv1.FailoverTarget{ReadyImageIds: []string{"i"}}) // The first error withdraws this.
	for range 2 * maxFailedTargets {
		failed[r.target()] = true
		r.report(&catalogv1.FailoverTarget{Error: "no space"})
	}
	if len(failed) != maxFailedTargets {
		t.Errorf("the targets were %v, want %d servers", failed, maxFailedTargets)
	}
	r.Servers.Get(home).Drain = &argonv1.Drain{Since: timestamppb.New(r.now)}
	if r.advance(prepareTimeout + time.Minute); r.home() != home {
		t.Fatal("a drain has moved the instance without a prepared target")
	}
	r.Leases.Delete(home)
	if r.advance(5 * time.Second); r.home() == home || failed[r.home()] {
		t.Errorf("the instance has failed over from %s to %s, although %v have failed", home, r.home(), failed)
	}
}

func TestFailedTargetIsTriedAgain(t *testing.T) {
	r := newTargetCluster(t)
	r.report(&catalogv1.FailoverTarget{Error: "no space"})
	r.now = r.now.Add(failureMemory)
	if r.advance(5 * time.Second); len(r.only().GetFailoverTarget().GetFailedServerIds()) > 0 {
		t.Errorf("a server is still avoided: %v", r.only().GetFailoverTarget())
	}
}

// The planner does not track everything that decides on a target, so a change that only the full check finds is no bug.
func TestCheckRetargetsSilently(t *testing.T) {
	r := newTargetCluster(t)
	r.only().FailoverTarget = nil
	c, s := &check{log: slog.New(slog.DiscardHandler)}, planInput{st: r.Relink(), now: r.now, seen: r.seen}
	c.start(s)
	c.running.Wait()
	if found := c.missed(t.Context(), NewPlanner(), s); !changes(found) || slices.Contains(reasons(found), "plan-missed") {
		t.Errorf("the check gave %v", found)
	}
}
