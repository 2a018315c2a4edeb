package controller

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// An action that takes something away from a lost server is conditional on the loss.
func TestTakeoversAssumeTheLoss(t *testing.T) {
	for name, setup := range map[string]func(fixture){
		"reassign": func(f fixture) { f.machine("m", "a", run, running) },
		"unassign": func(f fixture) { f.machine("m", "a", argonv1.DesiredState_DESIRED_STATE_STOPPED, running) },
		"remove":   func(f fixture) { f.machine("m", "a", remove, running) },
		"detach": func(f fixture) {
			v := f.volume("v", 1, "b:in")
			v.Removing, v.Attachment = true, &argonv1.Attachment{ServerId: "a"}
		},
		"abort a checkpoint": func(f fixture) {
			f.machine("m", "a", run, running)
			f.checkpoint("c", cpRequested, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("a", "b").dead("a")
			setup(f)
			f.machine("unrelated", "", run, pending)
			actions := f.plan(time.Minute)
			if len(actions) < 2 {
				t.Fatalf("planned only %+v", actions)
			}
			for _, a := range actions {
				if got, want := a.lostServers["a"] == 7, a.subject.ID != "unrelated"; got != want {
					t.Errorf("%q is conditional on the loss: %v, want %v", a.Why, got, want)
				}
			}
		})
	}
}

func TestAssumptionsAreInherited(t *testing.T) {
	put := func(id string) Action { return Action{Put: []proto.Message{&catalogv1.Machine{Meta: meta(id)}}} }
	var s assumptions
	s.add("a", 7)
	s.of(put("m"))
	s.current = nil
	if same, other := s.of(put("m")), s.of(put("n")); same["a"] != 7 || other != nil {
		t.Errorf("later actions assume %v for the same record and %v for another", same, other)
	}
}

// A failover is not committed if the lost server has regained its lease or changed its record.
func TestStaleFailoverIsRejected(t *testing.T) {
	ctx, cli := t.Context(), catalogtest.Start(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := catalog.Create(ctx, cli, &argonv1.Cluster{Id: "c"})
	must(err)
	var actions []Action
	for _, id := range []string{"lost", "returned", "unfenced"} {
		s, m := &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}}, &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id}}
		must(store.Servers.Create(ctx, s))
		must(store.Machines.Create(ctx, m))
		actions = append(actions, Action{Why: id, Put: []proto.Message{m}, lostServers: lostServers{id: s.GetMeta().GetRevision()}})
	}
	lease, err := cli.Grant(ctx, 3600)
	must(err)
	must(store.PutLease(ctx, lease.ID, 0, &argonv1.Lease{ServerId: "returned"}))
	_, err = store.Servers.Update(ctx, "unfenced", func(s *argonv1.Server) error { s.Unfenced = true; return nil })
	must(err)
	done, left, err := Options{Store: store, Log: slog.New(slog.DiscardHandler)}.change(ctx, actions)
	if err != nil || len(done) != 1 || done[0].Why != "lost" || len(left) != 2 {
		t.Errorf("applied %v, unapplied %v, error %v", done, left, err)
	}
}

// The failover policy is applied only when the machine leaves its lost server.
func TestWaitingMachineKeepsItsGuest(t *testing.T) {
	f := newFixture("a", "b").dead("a")
	m := f.machine("m", "a", run, running)
	m.Spec.OnFailure, m.Spec.MemoryBytes = argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME, 64*gib
	f.checkpoint("c", cpReady, time.Minute)
	waiting, _, events := planned(f)
	if waiting.GetStatus().GetState() != pending || !proto.Equal(waiting.GetRun(), m.GetRun()) || slices.Contains(events, "machine-resumed-from") {
		t.Fatalf("waiting machine is %v, with events %v", waiting, events)
	}
	if s := record.ReportedStatus(waiting); s.GetState() != running || !proto.Equal(s.GetSince(), m.GetStatus().GetSince()) {
		t.Errorf("reported status is %v, want that from before the loss", s)
	}
	f.Machines.Put("m", waiting)
	f.Servers.Get("b").Capacity.MemoryBytes = 128 * gib
	placed, _, events := planned(f)
	if placed.GetRun().GetResume().GetCheckpointId() != "c" || placed.GetStatus().GetBeforeLoss() != nil || !slices.Contains(events, "machine-resumed-from") {
		t.Errorf("placed machine is %v, with events %v", placed, events)
	}
}
