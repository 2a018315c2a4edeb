package controller

import (
	"slices"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
)

// A record that panics halfway leaves no action, and does not keep the capacity that it has taken.
func TestPanicDiscardsPartialPlan(t *testing.T) {
	f := newFixture("a")
	for _, name := range []string{"bad", "good"} {
		m := f.machine(name, "", argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PENDING)
		m.Spec.MemoryBytes = 12 * gib // Only one machine fits.
	}
	p := NewPlanner()
	p.guard = quarantine.New(quarantine.Options{
		State: f.Relink, Emit: func(*argonv1.Event) {},
		Inject: func(st *catalog.State, subject catalog.Ref) {
			if subject.ID == "bad" {
				p.machine(st.Machines.Get("bad"))
				panic("injected")
			}
		},
	})
	var placed []string
	for _, a := range p.Plan(f.State, catalog.Changes{All: true}, noon, f.watched(noon)) {
		for _, r := range a.Put {
			placed = append(placed, idOf(r)+" on "+r.(*catalogv1.Machine).GetAssignment().GetServerId())
		}
	}
	if want := []string{"good on a"}; !slices.Equal(placed, want) {
		t.Errorf("planned %q, want %q", placed, want)
	}
}
