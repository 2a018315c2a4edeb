package controller

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// When a server is lost and capacity is short, high-priority machines preempt others. Once capacity
// returns, all machines run.
func TestPriorities(t *testing.T) {
	b := newBalanceCluster(t, argonv1.Balance_BALANCE_OFF)
	for m := range b.Machines.Values() { // 3 servers with 18 GiB available and 4 machines each
		m.Spec.MemoryBytes, m.Spec.VolumeIds = 4*gib, nil
	}
	low := func(id string) { b.Machines.Get(id).Spec.Priority = argonv1.Priority_PRIORITY_LOW }
	high := func(id string) { b.Machines.Get(id).Spec.Priority = argonv1.Priority_PRIORITY_HIGH }
	low("m0")            // on a
	high("m1")           // on b
	high("m4")           // on b
	b.now = noon.Add(0)  // no time passes
	b.Leases.Delete("b") // with m1, m4, m7, m10
	b.changes.All = true
	b.settle()
	runs := func() (ids []string) {
		for id, m := range b.Machines.All() {
			if b.Leases.Has(m.GetAssignment().GetServerId()) && record.Running(m) {
				ids = append(ids, id)
			}
		}
		return ids
	}
	got := runs()
	if len(got) != 8 || !slices.Contains(got, "m1") || !slices.Contains(got, "m4") || slices.Contains(got, "m0") {
		t.Errorf("capacity for 8 machines, but running: %v", got)
	}
	b.alive("b")
	for _, m := range slices.Collect(b.MachinesOn("b")) { // machines that were not moved restart there
		b.carry(m)
	}
	b.changes.All = true
	b.settle()
	if got := runs(); len(got) != 12 {
		t.Errorf("capacity for all machines, but running: %v", got)
	}
}

func TestOtherProjectsYieldOnlyAtLowPriority(t *testing.T) {
	b := newBalanceCluster(t, argonv1.Balance_BALANCE_OFF)
	for m := range b.Machines.Values() {
		m.Spec.MemoryBytes, m.Spec.VolumeIds = 4*gib, nil
	}
	b.Machines.Get("m0").Spec.Priority = argonv1.Priority_PRIORITY_LOW
	for _, m := range slices.Collect(b.MachinesOn("b")) {
		m = proto.CloneOf(m)
		m.Meta.Project, m.Spec.Priority = "shop", argonv1.Priority_PRIORITY_HIGHEST
		b.Machines.Put(m.GetMeta().GetId(), m)
	}
	b.Leases.Delete("b")
	b.changes.All = true
	b.settle()
	for id, m := range b.Machines.All() {
		if m.GetMeta().GetProject() == "" && record.Running(m) == (id == "m0") {
			t.Errorf("machine %s: running = %t", id, record.Running(m))
		}
	}
}
