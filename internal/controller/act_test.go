package controller

import (
	"context"
	"fmt"
	"log/slog"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func TestRounds(t *testing.T) {
	change := func(ids ...string) Action {
		a := Action{Why: fmt.Sprint(ids)}
		for _, id := range ids {
			a.Put = append(a.Put, &catalogv1.Machine{Meta: &argonv1.Meta{Id: id}})
		}
		return a
	}
	var got [][]string
	for _, round := range rounds([]Action{change("a"), change("b"), change("a", "b"), change("c"), change("b"), {Why: "news"}}) {
		var whys []string
		for _, a := range round {
			whys = append(whys, a.Why)
		}
		got = append(got, whys)
	}
	if want := "[[[a] [b] [c] news] [[a b]] [[b]]]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

// If some actions in a batch conflict with concurrent changes, the other actions are still
// committed. The conflicting actions are left for the controller's next pass.
func TestConflictDoesNotBlockBatch(t *testing.T) {
	ctx := t.Context()
	store, err := catalog.Create(ctx, catalogtest.Start(t), &argonv1.Cluster{Id: "c"})
	if err != nil {
		t.Fatal(err)
	}
	var actions []Action
	for i := range 5 {
		m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: fmt.Sprint(i), Name: fmt.Sprint(i)}}
		if err := store.Machines.Create(ctx, m); err != nil {
			t.Fatal(err)
		}
		next := proto.CloneOf(m)
		next.Assignment = &catalogv1.Assignment{ServerId: "s"}
		if i == 2 {
			if err := store.Machines.Put(ctx, m); err != nil {
				t.Fatal(err)
			}
		}
		actions = append(actions, Action{Why: fmt.Sprint(i), Put: []proto.Message{next}})
	}
	// etcd rejects a transaction that writes a key twice.
	twice := &catalogv1.Volume{Meta: &argonv1.Meta{Id: "v", Name: "v"}}
	actions = append([]Action{{Why: "invalid", Create: []proto.Message{twice, proto.CloneOf(twice)}}}, actions...)
	done, left, err := Options{Store: store, Log: slog.New(slog.DiscardHandler)}.change(ctx, actions)
	if err != nil || len(done) != 4 || len(left) != 2 || left[1].Why != "2" {
		t.Errorf("%d actions applied, unapplied %v, error %v", len(done), left, err)
	}
	machines, err := store.Machines.List(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for i, m := range machines {
		if (m.GetAssignment().GetServerId() == "s") != (i != 2) {
			t.Errorf("machine %d is on %q", i, m.GetAssignment().GetServerId())
		}
	}
}

// Some actions have a follow-up step that runs after their transaction has been committed. If that
// step fails, the action must be reported as unapplied. Otherwise the action would never be planned
// again, because the failure changes no record.
func TestFailedClearIsRetried(t *testing.T) {
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "c"})
	if err != nil {
		t.Fatal(err)
	}
	ended, end := context.WithCancel(t.Context())
	end()
	actions := []Action{{ClearStatus: "v"}, {Why: "news", EventOnly: true}, {ClearUsage: "s"}, {Balanced: true}}
	done, left, err := Options{Store: store, Log: slog.New(slog.DiscardHandler)}.change(ended, actions)
	if err == nil || len(done) != 1 || len(left) != 3 {
		t.Errorf("applied %v, unapplied %v, error %v", done, left, err)
	}
}
