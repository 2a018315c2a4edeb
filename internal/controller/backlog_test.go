package controller

import (
	"fmt"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// A new leader of a large cluster handles failed servers first. It must eventually process every
// other catalog record too.
func TestBacklog(t *testing.T) {
	st, now := catalog.NewState(), time.Now()
	for i := range 20 {
		id := fmt.Sprintf("%02d", i)
		st.Machines.Put(id, &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id}, Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_REMOVED}, Assignment: &catalogv1.Assignment{}})
		st.VolumeStatus.Put(id, &argonv1.PrimaryStatus{VolumeId: id})
	}
	st.Machines.Get("19").Assignment.ServerId = "lost"
	st.Relink()
	seen, p, planned := Observation{Lost: map[string]time.Time{"lost": now}}, NewPlanner(), map[catalog.Ref]bool{}
	p.queue.slice = 3
	plan := func() {
		for _, a := range p.Plan(st, catalog.Changes{}, now, seen) {
			planned[a.subject] = true
		}
	}
	if plan(); len(planned) != 4 || !planned[catalog.Ref{Kind: catalog.KindMachine, ID: "19"}] {
		t.Errorf("first plan covers %v", planned)
	}
	for len(p.queue.backlog) > 0 {
		plan()
	}
	if len(planned) != 40 {
		t.Errorf("%d of 40 records were planned", len(planned))
	}
}
