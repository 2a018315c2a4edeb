package rpc

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

func setUnfenced(s *argonv1.Server) { s.Unfenced = true }

// loseServer expires a server's lease and marks its machines as the controller would.
func (w *fixture) loseServer(id string) {
	w.t.Helper()
	_, err := w.etcd.Client("lease").Delete(w.t.Context(), "/argon/state/lease/"+id)
	w.must(err)
	w.must(w.view.Sync(w.t.Context()))
	st := w.view.State()
	for m := range st.MachinesOn(id) {
		_, err := w.store.Machines.Update(w.t.Context(), m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
			m.Status.State, m.Status.Reason = argonv1.MachineState_MACHINE_STATE_PENDING, workload.HoldOf(st, m).Explain(st, m)
			return nil
		})
		w.must(err)
	}
}

func (w *fixture) hasWarning(text string) bool {
	w.t.Helper()
	status, err := call(w.t, w.cluster.Status, &argonv1.StatusRequest{})
	w.must(err)
	return slices.ContainsFunc(status.GetWarnings(), func(warning string) bool { return strings.Contains(warning, text) })
}

func TestPauseAndResumeHa(t *testing.T) {
	w := newFixture(t)
	want := func(s *argonv1.HaStatus, err error, summary string) {
		t.Helper()
		w.must(err)
		if got := fmt.Sprint(s.GetPaused() != nil, s.GetPendingServers(), s.GetDownServers()); got != summary {
			t.Errorf("paused, pending, down = %s, want %s", got, summary)
		}
		if warned := w.hasWarning("high availability has been paused"); warned != (s.GetPaused() != nil) {
			t.Errorf("warning = %v with status %v", warned, s)
		}
	}
	paused, err := call(t, w.cluster.PauseHa, &argonv1.PauseHaRequest{})
	want(paused.GetStatus(), err, "true [a b] []")
	w.changeServer("B", setUnfenced)
	paused, err = call(t, w.cluster.PauseHa, &argonv1.PauseHaRequest{})
	want(paused.GetStatus(), err, "true [a] []")
	w.changeServer("A", setUnfenced)
	w.loseServer("B")
	got, err := call(t, w.cluster.GetHa, &argonv1.GetHaRequest{})
	want(got.GetStatus(), err, "true [] []")
	resumed, err := call(t, w.cluster.ResumeHa, &argonv1.ResumeHaRequest{})
	want(resumed.GetStatus(), err, "false [a] [b]")

	events, err := w.store.Events.List(t.Context(), 0, catalog.EventFilter{Kind: "cluster"})
	w.must(err)
	if len(events) != 2 || events[0].GetReason() != "ha-paused" || events[1].GetReason() != "ha-resumed" {
		t.Errorf("events = %v, want ha-paused and ha-resumed", events)
	}
}

// While a lost server may be running a machine, nothing may allow a second copy of the machine or a
// second answer for its addresses.
func TestUnfencedMachineWaitsForConfirmation(t *testing.T) {
	w := newFixture(t)
	w.agents()
	w.createTestNetworks("web@shop", "db@shop")
	w.must(w.createFloatingIP("site", "office", "192.0.2.50", "web"))
	w.markRunning("web", "B")
	confirm := func(dryRun bool) (*argonv1.ConfirmServerOffResponse, error) {
		return call(t, w.servers.ConfirmServerOff, &argonv1.ConfirmServerOffRequest{Name: "b", DryRun: dryRun})
	}
	wantError(t, second(confirm(false)), connect.CodeFailedPrecondition, "holds a lease")
	w.changeServer("B", setUnfenced)
	w.loseServer("B")
	if res, err := confirm(true); err != nil || !slices.Equal(res.GetReleased(), []string{"web"}) {
		t.Errorf("dry run = %v, %v", res, err)
	}

	requests := []func() error{
		func() error {
			return second(call(t, w.machines.StopMachine, &argonv1.StopMachineRequest{Name: "web", Force: true}))
		},
		func() error {
			return second(client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{
				Name: "web",
				Spec: &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{{Name: "more", SizeBytes: resource.MiB}}},
			}))
		},
		func() error {
			return second(updateSpec[*argonv1.FloatingIP](w, "site", 0, &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: "db"}}, "to"))
		},
		func() error {
			return client.Delete[*argonv1.FloatingIP](w.t.Context(), w.client, "site")
		},
		func() error {
			return second(w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Force: true}))
		},
	}
	for _, request := range requests[:4] {
		wantError(t, request(), connect.CodeFailedPrecondition, "CONFIRM_OFF server b")
	}
	site := catalog.Named(&w.view.State().FloatingIPs, "site") // It would prevent the removal too.
	w.must(w.store.Txn().Delete(site).Commit(t.Context()))
	wantError(t, requests[4](), connect.CodeFailedPrecondition, "CONFIRM_OFF server b")
	w.must(w.store.Txn().CreateUnchecked(site).Commit(t.Context()))
	wantError(t, second(call(t, w.servers.RemoveServer, &argonv1.RemoveServerRequest{Name: "b"})), connect.CodeFailedPrecondition, "may still be running")
	const warning = "may still be running workload web"
	if !w.hasWarning(warning) {
		t.Error("status does not warn about the lost server")
	}

	w.must(second(confirm(false)))
	if w.hasWarning(warning) || w.view.State().Servers.Get("B").GetUnfenced() {
		t.Error("the server is still unfenced after the confirmation")
	}
	for _, request := range requests {
		w.must(request())
	}
}

func TestAppWithUnreachableReplicasIsNotRemoved(t *testing.T) {
	w, _ := fixtureWithApp(t)
	w.updateVolume("data", func(v *catalogv1.Volume) {
		v.Epoch, v.Attachment = 1, &argonv1.Attachment{ServerId: "A", MachineId: "M"}
		v.Replicas = []*argonv1.Replica{
			{Id: 1, ServerId: "A", State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC},
			{Id: 2, ServerId: "B", State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC},
		}
	})
	w.loseServer("A")
	for _, err := range []error{
		second(w.remove(&argonv1.DeleteResourceRequest{Kind: "app", Name: "db", Force: true})),
		second(call(t, w.volumes.PromoteReplica, &argonv1.PromoteReplicaRequest{Volume: "data", Server: "b", AcceptLoss: true})),
	} {
		wantError(t, err, connect.CodeFailedPrecondition, "may still be running instance db")
	}
}

func TestDefaultFailoverPolicy(t *testing.T) {
	w := newFixture(t)
	for i, tt := range []struct {
		store       argonv1.VolumeStore
		given, want argonv1.FailoverPolicy
	}{
		{want: argonv1.FailoverPolicy_FAILOVER_POLICY_RESTART},
		{store: argonv1.VolumeStore_VOLUME_STORE_LOCAL, want: argonv1.FailoverPolicy_FAILOVER_POLICY_STAY},
		{argonv1.VolumeStore_VOLUME_STORE_LOCAL, argonv1.FailoverPolicy_FAILOVER_POLICY_RESTART, argonv1.FailoverPolicy_FAILOVER_POLICY_RESTART},
	} {
		name := fmt.Sprint("m", i)
		w.must(w.store.Volumes.Create(t.Context(), &catalogv1.Volume{Meta: &argonv1.Meta{Name: name}, SizeBytes: resource.MiB, Store: tt.store}))
		res, err := w.create(&argonv1.Machine{
			Meta: &argonv1.Meta{Name: name},
			Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{name}, OnFailure: tt.given},
		})
		w.must(err)
		if got := res.GetResource().GetMachine().GetSpec().GetOnFailure(); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

// A machine that was reassigned may run on its former server until its new guest starts.
func TestFloatingIPWaitsForTakeover(t *testing.T) {
	w := newFixture(t)
	w.agents()
	w.createTestNetworks("web@shop", "db@shop")
	w.must(w.createFloatingIP("site", "office", "192.0.2.50", "web"))
	w.markRunning("web", "A")
	w.loseServer("B")
	id := catalog.Named(&w.view.State().Machines, "web").GetMeta().GetId()
	w.must(second(w.store.Machines.Update(t.Context(), id, func(m *catalogv1.Machine) error {
		m.Assignment.FormerServerId = "B"
		return nil
	})))
	move := func() error {
		return second(updateSpec[*argonv1.FloatingIP](w, "site", 0, &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: "db"}}, "to"))
	}
	wantError(t, move(), connect.CodeFailedPrecondition, "CONFIRM_OFF server b")
	w.must(second(call(t, w.servers.ConfirmServerOff, &argonv1.ConfirmServerOffRequest{Name: "b"})))
	w.must(move())
	if a := w.view.State().Machines.Get(id).GetAssignment(); a.GetServerId() != "A" {
		t.Errorf("assignment = %v, want it to remain on A", a)
	}
}

func TestAppCannotBecomeSingleton(t *testing.T) {
	w, _ := fixtureWithApp(t)
	set := func(singleton bool) error {
		spec := dbSpec()
		spec.Singleton = singleton
		return second(client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "db", Fields: client.WholeSpec(), Spec: spec}))
	}
	w.must(set(false))
	wantError(t, set(true), connect.CodeFailedPrecondition, "cannot become a singleton")
	res, err := call(t, w.apps.RollBackApp, &argonv1.RollBackAppRequest{Name: "db"})
	if err != nil || res.GetApp().GetSpec().GetSingleton() {
		t.Errorf("rollback = %v, %v; want an app that is not a singleton", res, err)
	}
}
