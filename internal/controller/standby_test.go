package controller

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// protectedFixture has a fault-tolerant machine on a. Servers a and b share a rack, and c is in the same hall.
func protectedFixture() (fixture, *catalogv1.Machine) {
	f := newFixture("a", "b", "c")
	f.Cluster = &argonv1.Cluster{SchemaVersion: catalog.FaultToleranceSchema}
	for id, zone := range map[string]string{"a": "hall/1", "b": "hall/1", "c": "hall/2"} {
		s := f.Servers.Get(id)
		s.Zone, s.Capabilities = zone, []argonv1.Capability{record.CapNetworks, record.CapFaultTolerance}
	}
	f.Networks.Put("default", overlay("default"))
	m := f.machine("m", "a", argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_RUNNING)
	m.Spec.OnFailure, m.Status.Trackable = argonv1.FailoverPolicy_FAILOVER_POLICY_CONTINUE, true
	m.Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: "default", Mac: "52:54:00:00:00:01"}}
	return f, m
}

func TestStandby(t *testing.T) {
	type outcome struct {
		server, standby, migration string
		phase                      catalogv1.StandbyPhase
	}
	const named, valid, taking = record.StandbyNamed, record.StandbyValid, record.StandbyTakingOver
	for name, tt := range map[string]struct {
		phase  catalogv1.StandbyPhase // of a standby on c
		change func(fixture, *catalogv1.Machine)
		want   outcome
	}{
		"another zone": {0, func(fixture, *catalogv1.Machine) {}, outcome{"a", "c", "", named}},
		"only the same zone": {0, func(f fixture, _ *catalogv1.Machine) {
			f.Servers.Get("c").Capabilities = []argonv1.Capability{record.CapNetworks}
		}, outcome{"a", "b", "", named}},
		"no space for the buffer":        {0, func(_ fixture, m *catalogv1.Machine) { m.Spec.MemoryBytes = 17*gib + 600<<20 }, outcome{server: "a"}},
		"not trackable":                  {0, func(_ fixture, m *catalogv1.Machine) { m.Status.Trackable = false }, outcome{server: "a", migration: "c"}},
		"before the upgrade":             {0, func(f fixture, _ *catalogv1.Machine) { f.Cluster.SchemaVersion-- }, outcome{server: "a"}},
		"after failures":                 {0, func(_ fixture, m *catalogv1.Machine) { fail(m); fail(m) }, outcome{server: "a"}},
		"not where it has just failed":   {valid, func(_ fixture, m *catalogv1.Machine) { fail(m) }, outcome{"a", "b", "", named}},
		"again where it has just failed": {valid, func(f fixture, m *catalogv1.Machine) { fail(m); f.dead("b") }, outcome{"a", "c", "", named}},
		"steady":                         {valid, func(fixture, *catalogv1.Machine) {}, outcome{"a", "c", "", valid}},
		"policy changed":                 {valid, func(_ fixture, m *catalogv1.Machine) { m.Spec.OnFailure = 0 }, outcome{server: "a"}},
		"standby lost":                   {valid, func(f fixture, _ *catalogv1.Machine) { f.dead("c") }, outcome{server: "a"}},
		"primary lost":                   {valid, func(f fixture, _ *catalogv1.Machine) { f.dead("a") }, outcome{"c", "c", "", taking}},
		"guest lost":                     {record.StandbyAbandoned, func(fixture, *catalogv1.Machine) {}, outcome{"c", "c", "", taking}},
		"both lost":                      {valid, func(f fixture, _ *catalogv1.Machine) { f.dead("a", "c") }, outcome{server: "b"}},
		"incomplete standby":             {record.StandbySyncing, func(f fixture, _ *catalogv1.Machine) { f.dead("a") }, outcome{server: "b"}},
		"standby of an earlier guest": {valid, func(f fixture, m *catalogv1.Machine) {
			f.dead("a")
			m.Assignment.Standby.Epoch--
		}, outcome{server: "b"}},
	} {
		f, m := protectedFixture()
		if tt.phase != 0 {
			m.Assignment.Standby = &catalogv1.Standby{Id: "s", ServerId: "c", Epoch: m.GetAssignment().GetEpoch(), Phase: tt.phase}
		}
		tt.change(f, m)
		m = afterPlan(f, m)
		a, s := m.GetAssignment(), record.StandbyOf(m)
		if got := (outcome{a.GetServerId(), s.GetServerId(), a.GetMigration().GetToServerId(), s.GetPhase()}); got != tt.want {
			t.Errorf("%s: got %+v, want %+v (%s)", name, got, tt.want, a.GetUnprotected().GetReason())
		}
	}
}

func TestOnlyFailedStreamsDelayAStandby(t *testing.T) {
	for name, cause := range map[string]func(fixture, *catalogv1.Machine){
		"a takeover":             func(_ fixture, m *catalogv1.Machine) { record.Unprotect(m, "taken over", false, noon) },
		"the loss of its server": func(f fixture, m *catalogv1.Machine) { fail(m); f.dead("c") },
	} {
		f, m := protectedFixture()
		m.Assignment.Unprotected = &catalogv1.Unprotected{Failures: 20}
		m.Assignment.Standby = &catalogv1.Standby{ServerId: "c", Epoch: m.GetAssignment().GetEpoch(), Phase: record.StandbyNamed}
		cause(f, m)
		for range 2 {
			m = afterPlan(f, m)
			f.Machines.Put("m", m)
		}
		if record.StandbyOf(m) == nil {
			t.Errorf("after %s: no standby: %v", name, m.GetAssignment().GetUnprotected())
		}
	}
}

func TestPlacementErrorKeepsTheBackoff(t *testing.T) {
	f, m := protectedFixture()
	m.Assignment.Unprotected = &catalogv1.Unprotected{Failures: 1, ServerId: "c"}
	f.Servers.Get("b").Capabilities, f.Servers.Get("c").Capabilities = nil, nil
	if got := afterPlan(f, m).GetAssignment().GetUnprotected(); got.GetReason() == "" || got.GetFailures() != 1 {
		t.Errorf("got %v", got)
	}
}

// afterPlan returns the record that a plan writes, or else m.
func afterPlan(f fixture, m *catalogv1.Machine) *catalogv1.Machine {
	for _, a := range f.plan(time.Minute) {
		for _, r := range a.Put {
			if next, ok := r.(*catalogv1.Machine); ok {
				m = next
			}
		}
	}
	return m
}

func TestProtectionGap(t *testing.T) {
	for want, change := range map[string]func(fixture, *catalogv1.Machine){
		"":                            func(fixture, *catalogv1.Machine) {},
		"high availability is paused": func(f fixture, _ *catalogv1.Machine) { f.Cluster.HaPaused = timestamppb.New(noon) },
		"volume disk is in sync only on the machine's own server": func(f fixture, _ *catalogv1.Machine) {
			f.volume("disk", 2, "a:in", "b:out")
		},
		"its memory can be copied only while it runs": func(_ fixture, m *catalogv1.Machine) {
			m.Assignment.Standby.Phase, m.Status.State = record.StandbyNamed, argonv1.MachineState_MACHINE_STATE_PAUSED
		},
	} {
		f, m := protectedFixture()
		m.Spec.VolumeIds = []string{f.volume("disk", 2, "a:in", "b:in").GetMeta().GetId()}
		m.Assignment.Standby = &catalogv1.Standby{ServerId: "c", Epoch: m.GetAssignment().GetEpoch(), Phase: record.StandbyValid}
		change(f, m)
		if got := workload.ProtectionGap(f.State, m); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func fail(m *catalogv1.Machine) { record.Unprotect(m, "failed", true, noon) }
