package workload

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func (f fixture) running(name, server string, memory uint64) *catalogv1.Machine {
	m := f.machine(name, server)
	m.Spec.MemoryBytes, m.Run.Desired = memory, argonv1.DesiredState_DESIRED_STATE_RUNNING
	return m
}

// racks returns a cluster in which each server has its own zone and the given number of machines.
func racks(servers, machines int, memory uint64) fixture {
	var names []string
	for i := range servers {
		names = append(names, fmt.Sprintf("s%03d", i))
	}
	f := newFixture(names...)
	for _, s := range names {
		f.Servers.Get(s).Zone = "of-" + s
		for i := range machines {
			f.running(fmt.Sprint(s, "-", i), s, memory)
		}
	}
	return f
}

// The server with the highest utilization is not necessarily the worst one to lose.
func TestReserveTriesEveryServer(t *testing.T) {
	f := newFixture("small", "big")
	f.Servers.Get("big").Capacity.MemoryBytes = 512 * gib
	f.running("m", "small", 17*gib)
	f.running("n", "big", 400*gib)
	if r := Reserve(f.ledger()); r.GetServers() != 0 || r.GetMoreUnknown() {
		t.Errorf("the big server's machine fits nowhere, but got %v", r)
	}

	f = newFixture("a", "b", "c")
	f.running("m", "a", 8*gib)
	f.Servers.Get("c").Acceleration = argonv1.Acceleration_ACCELERATION_KVM
	f.running("n", "c", gib).Spec.Acceleration = argonv1.Acceleration_ACCELERATION_KVM
	if r := Reserve(f.ledger()); r.GetServers() != 0 {
		t.Errorf("only one server has KVM, but got %v", r)
	}
}

func TestReserveLargeCluster(t *testing.T) {
	if r := Reserve(racks(100, 4, gib).ledger()); r.GetServers() != maxFailures || r.GetMoreUnknown() || r.GetZonesUnknown() > 0 || len(r.GetCriticalZones()) > 0 {
		t.Errorf("capacity is ample, but got %v", r)
	}
	if r := Reserve(racks(20, 1, 12*gib).ledger()); len(r.GetCriticalZones()) != 20 {
		t.Errorf("want all 20 zones critical, got %v", r)
	}
	f := racks(2, 0, 0)
	for i := range 2001 {
		f.running(fmt.Sprint(i), "s000", gib)
	}
	if r := Reserve(f.ledger()); r.GetServers() != 0 {
		t.Errorf("2,001 machines fit nowhere, but got %v", r)
	}
	if r := reserveWithin(racks(3, 1, gib).ledger(), 100); r.GetServers() != 0 || !r.GetMoreUnknown() || r.GetZonesUnknown() != 3 {
		t.Errorf("want an unknown result with no budget, got %v", r)
	}
}

// Whenever Reserve reports that a failure can be absorbed, exhaustive simulation agrees. This holds
// even if Reserve used its shortcut (placement.Margin) or had little budget for simulation.
func TestReserveIsSound(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := racks(rapid.IntRange(2, 7).Draw(t, "servers"), 0, 0)
		var servers [][]string
		for id, s := range f.Servers.All() {
			servers = append(servers, []string{id})
			s.Capacity.MemoryBytes, s.Capacity.Cpus = rapid.Uint64Range(8, 64).Draw(t, "memory")*gib, rapid.Uint32Range(1, 8).Draw(t, "cpus")
			record.SetCapability(s, record.CapTPM, rapid.Bool().Draw(t, "tpm"))
			for i := range rapid.IntRange(0, 3).Draw(t, "machines") {
				m := f.running(fmt.Sprint(id, "-", i), id, rapid.Uint64Range(1, 16).Draw(t, "size")*gib)
				m.Spec.Cpus = rapid.Uint32Range(1, 4).Draw(t, "machine cpus")
				if record.HasCapability(s, record.CapTPM) && rapid.IntRange(0, 3).Draw(t, "windows") == 3 {
					m.Spec.Model = &argonv1.Model{Profile: "windows-11"}
				}
			}
		}
		r := reserveWithin(f.ledger(), rapid.SampledFrom([]int{reserveEffort, 10_000, 50_000}).Draw(t, "effort"))
		all := &reserve{ledger: f.ledger(), left: 1 << 40}
		if n := int(r.GetServers()); all.tryAll(nil, servers, n) != verdictFits {
			t.Fatalf("no capacity for the loss of %d servers", n)
		}
		for _, ids := range servers {
			if r.GetZonesUnknown() == 0 && (all.try(ids) == verdictNoCapacity) != slices.Contains(r.GetCriticalZones(), "of-"+ids[0]) {
				t.Fatalf("%v is wrong about the zone of %s", r, ids[0])
			}
		}
	})
}
