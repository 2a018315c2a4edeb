package controller

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// crowdedInstances returns a cluster with all instances of an app on one server and a second, empty
// server.
func crowdedInstances(t *testing.T, copies uint32) *appCluster {
	app := webApp()
	app.Spec.Instances, app.Spec.Template.MemoryBytes = new(copies), 3*gib
	r := newAppCluster(t, app, "a", "b")
	r.dead("b")
	r.advance(10 * time.Second)
	r.alive("b")
	r.advance(time.Second)
	return r
}

// balance applies one round of rebalancing and returns the instances selected to move.
func (r *appCluster) balance() (moved []*catalogv1.Machine, done bool) {
	p := NewPlanner()
	p.Plan(r.State, catalog.Changes{All: true}, r.now, r.seen)
	for _, a := range p.Balance() {
		done = done || a.Balanced
		for _, put := range a.Put {
			if m, ok := put.(*catalogv1.Machine); ok {
				moved = append(moved, m)
				r.Machines.Put(m.GetMeta().GetId(), proto.CloneOf(m))
			}
		}
	}
	return moved, done
}

// Instances move by restarting, one at a time, and the rebalance request stays active until all
// have moved.
func TestBalanceMovesInstances(t *testing.T) {
	r := crowdedInstances(t, 4)
	r.Cluster.RebalanceRequested = timestamppb.New(r.now)
	for range 2 {
		moved, _ := r.balance()
		if len(moved) != 1 {
			t.Fatalf("%d instances move at once, want 1", len(moved))
		}
		if more, done := r.balance(); len(more) > 0 || done {
			t.Errorf("%d more instances move while one is down; request completed: %v", len(more), done)
		}
		r.advance(10 * time.Second)
		if on := r.Machines.Get(moved[0].GetMeta().GetId()).GetAssignment().GetServerId(); on != "b" {
			t.Errorf("instance runs on %q, want b", on)
		}
	}
	if moved, done := r.balance(); len(moved) > 0 || !done {
		t.Errorf("%d instances move although both servers have two; request completed: %v", len(moved), done)
	}
}

// Rebalancing does not restart an instance twice within an hour, even if its new server fills up.
func TestBalanceInstanceCooldown(t *testing.T) {
	r := crowdedInstances(t, 1)
	r.Cluster.Settings.Balance = argonv1.Balance_BALANCE_AUTO
	fill := func(server string) {
		m := r.machine("big", server, wantsRun, isRunning)
		m.Spec.MemoryBytes, m.Spec.Rebalance = 10*gib, argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER
	}
	fill("a")
	if moved, _ := r.balance(); len(moved) != 1 {
		t.Fatalf("%d instances leave the full server, want 1", len(moved))
	}
	r.advance(10 * time.Second)
	fill("b")
	if moved, _ := r.balance(); len(moved) > 0 {
		t.Fatal("instance was restarted again immediately")
	}
	r.now = r.now.Add(time.Hour)
	if moved, _ := r.balance(); len(moved) != 1 {
		t.Error("instance did not move after an hour")
	}
}

// Instances keep running when they are pinned or their priority changes.
func TestPinningDoesNotRestartInstances(t *testing.T) {
	r := newAppCluster(t, webApp(), "a", "b")
	r.advance(10 * time.Second)
	app := updated(r.Apps.Get("g"), "")
	app.Spec.Template.Container.Command = nil
	app.Spec.Template.Rebalance, app.Spec.Template.Priority = argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER, argonv1.Priority_PRIORITY_HIGH
	r.Apps.Put("g", app)
	r.advance(20 * time.Second)
	for m := range r.InstancesOf("g") {
		if m.GetAssignment().GetEpoch() != 1 || m.GetSpec().GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER || m.GetSpec().GetPriority() != argonv1.Priority_PRIORITY_HIGH {
			t.Errorf("unexpected instance: %v", m)
		}
	}
}

func TestInstanceVolumesHonorStorageConstraints(t *testing.T) {
	app, want := webApp(), &argonv1.Storage{ServerLabels: map[string]string{"room": "1"}}
	app.Spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", Path: "/data", Replicas: 1, Storage: want}}
	r := newAppCluster(t, app, "a", "b", "c")
	r.Servers.Get("c").Meta.Labels = want.GetServerLabels()
	made := 0
	for _, a := range r.plan(0) {
		for _, created := range a.Create {
			if v, ok := created.(*catalogv1.Volume); ok {
				if made++; !proto.Equal(v.GetStorage(), want) || v.GetReplicas()[0].GetServerId() != "c" {
					t.Errorf("unexpected volume: %v", v)
				}
			}
		}
	}
	if made != 3 {
		t.Errorf("%d volumes created, want 3", made)
	}
}
