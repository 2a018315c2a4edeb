package clustershutdown

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	low     = argonv1.Priority_PRIORITY_LOW
	normal  = argonv1.Priority_PRIORITY_UNSPECIFIED
	high    = argonv1.Priority_PRIORITY_HIGH
	highest = argonv1.Priority_PRIORITY_HIGHEST

	running = argonv1.MachineState_MACHINE_STATE_RUNNING
	stopped = argonv1.MachineState_MACHINE_STATE_STOPPED
	failed  = argonv1.MachineState_MACHINE_STATE_FAILED
)

// A change modifies a test cluster, which has the servers a and b.
type change func(*catalog.State)

func step(phase argonv1.ShutdownPhase, p argonv1.Priority) *argonv1.ClusterShutdown {
	return &argonv1.ClusterShutdown{Id: "this", Phase: phase, Priority: p}
}

func cluster(s *argonv1.ClusterShutdown, changes ...change) *catalog.State {
	st := catalog.NewState()
	st.Cluster = &argonv1.Cluster{Shutdown: s}
	for _, id := range []string{"a", "b"} {
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles(), StartedDuringShutdown: "earlier"})
		st.Leases.Put(id, &argonv1.Lease{ServerId: id, RunId: "run"})
	}
	for _, c := range changes {
		c(st)
	}
	return st
}

func machine(server string, p argonv1.Priority, state argonv1.MachineState) change {
	return func(st *catalog.State) {
		id := fmt.Sprint("m", st.Machines.Len())
		st.Machines.Put(id, &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, Spec: &argonv1.MachineSpec{Priority: p},
			Run:        &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
			Assignment: &catalogv1.Assignment{ServerId: server}, Status: &catalogv1.MachineStatus{State: state, ServerId: server},
		})
	}
}

func restarted(id string) change {
	return func(st *catalog.State) { st.Servers.Get(id).StartedDuringShutdown = "this" }
}

func off(id string) change { return func(st *catalog.State) { st.Leases.Delete(id) } }

func TestNext(t *testing.T) {
	stopping := func(p argonv1.Priority) *argonv1.ClusterShutdown { return step(record.ShutdownStopping, p) }
	starting := func(p argonv1.Priority) *argonv1.ClusterShutdown { return step(record.ShutdownStarting, p) }
	done := step(record.ShutdownStopped, highest)
	confineB := func(st *catalog.State) { st.Servers.Get("b").Roles = []argonv1.Role{record.RoleCompute} }
	stopB := func(st *catalog.State) { st.Servers.Get("b").Stop = &argonv1.ServerStop{RunId: "run"} }
	for _, tt := range []struct {
		name   string
		st     *catalog.State
		waited time.Duration
		want   *argonv1.ClusterShutdown
	}{
		{"waits for the low priority", cluster(stopping(low), machine("a", low, running), machine("b", high, running)), time.Minute, stopping(low)},
		{"skips unused priorities", cluster(stopping(low), machine("a", low, stopped), machine("b", high, running), machine("b", highest, running)), 0, stopping(high)},
		{"passes an overdue workload", cluster(stopping(low), machine("a", low, running), machine("b", normal, running)), 2 * time.Minute, stopping(normal)},
		{"never completes with an overdue workload", cluster(stopping(high), machine("a", low, running)), time.Hour, stopping(high)},
		{"completes", cluster(stopping(normal), machine("a", normal, stopped)), 0, done},
		{"completes without an unreachable server", cluster(stopping(low), machine("b", low, running), off("b")), 0, done},
		{"stays complete when that server returns", cluster(done, machine("b", low, running)), 0, done},
		{"a confined server cannot reopen it", cluster(done, machine("b", low, running), confineB), time.Hour, done},
		{"lasts without a restart", cluster(done), 24 * time.Hour, done},
		{"lasts while servers are powered off", cluster(done, off("b")), 24 * time.Hour, done},
		{"ends when all have restarted", cluster(done, restarted("a"), restarted("b")), 0, starting(highest)},
		{"ends when the rest are off", cluster(done, restarted("a"), off("b")), 0, starting(highest)},
		{"ends after power failed halfway", cluster(stopping(low), machine("a", low, running), restarted("a"), restarted("b")), 0, starting(low)},
		{"waits for stale leases after power failed", cluster(stopping(low), restarted("a")), 0, stopping(low)},
		{"completes after a partial restart", cluster(stopping(low), restarted("a")), time.Minute, done},
		{"outlasts a partial restart", cluster(done, restarted("a")), time.Minute, done},
		{"ends later after a partial restart", cluster(done, restarted("a")), partialRestartDelay, starting(highest)},
		{"keeps stopping after a partial restart", cluster(stopping(low), machine("b", low, running), restarted("a")), time.Hour, stopping(low)},
		{"lasts while a server is stopping", cluster(done, restarted("a"), restarted("b"), stopB), time.Hour, done},
		{"a confined server cannot end it", cluster(done, restarted("b"), confineB), time.Hour, done},
		{"a confined server cannot prolong it", cluster(done, restarted("a"), confineB), 0, starting(highest)},
		{"starts the highest priority first", cluster(starting(highest), machine("a", high, stopped), machine("a", normal, stopped), machine("a", low, stopped)), 0, starting(normal)},
		{"waits for it to run", cluster(starting(low), machine("a", high, stopped), machine("a", low, stopped)), 0, starting(low)},
		{"but not forever", cluster(starting(low), machine("a", high, stopped), machine("a", low, stopped)), startTimeout, nil},
		{"and not for a failure", cluster(starting(low), machine("a", high, failed), machine("a", low, stopped)), 0, nil},
		{"is deleted with the last priority", cluster(starting(low), machine("a", high, running), machine("a", low, stopped)), 0, nil},
		{"is deleted without workloads", cluster(starting(highest)), 0, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := Next(tt.st, tt.waited); !proto.Equal(got, tt.want) {
				t.Errorf("next = %v, want %v", got, tt.want)
			}
		})
	}
}

func TestProgress(t *testing.T) {
	st := cluster(step(record.ShutdownStopped, highest),
		machine("a", high, running), machine("a", low, running), machine("a", low, stopped), machine("b", low, running), machine("b", low, running), off("b"))
	want := &argonv1.ShutdownProgress{Phase: record.ShutdownStopping, Remaining: 2, RemainingNames: []string{"m1", "m0"}, UnreachableServers: []string{"b"}}
	if got := Progress(st); !proto.Equal(got, want) {
		t.Errorf("Progress = %v, want %v", got, want)
	}
}

// The delay after a partial restart counts from the restart, not from the end of the shutdown.
func TestStepClock(t *testing.T) {
	var c StepClock
	done, start := step(record.ShutdownStopped, highest), time.Unix(1000, 0)
	for i, tt := range []struct {
		st   *catalog.State
		want time.Duration
	}{
		{cluster(step(record.ShutdownStopping, low)), 0},
		{cluster(done), 0},
		{cluster(done), time.Hour},
		{cluster(done, restarted("a")), 0},
		{cluster(done, restarted("a")), time.Hour},
	} {
		if got := c.Elapsed(tt.st, start.Add(time.Duration(i)*time.Hour)); got != tt.want {
			t.Errorf("hour %d: elapsed = %v, want %v", i, got, tt.want)
		}
	}
}

func TestProjectsStopInReverseOrderIndependently(t *testing.T) {
	st := cluster(step(record.ShutdownStopping, normal), slices.Repeat([]change{machine("a", normal, running)}, 5)...)
	all := slices.Collect(st.Machines.Values())
	all[1].Spec.StartOrder, all[2].Spec.StartOrder, all[4].Spec.StartOrder = 20, 10, 30
	all[3].Meta.Project, all[4].Meta.Project = "slow", "slow"
	for i, want := range []string{"m0m3", "m0m1m3", "m0m1m2m3", "m0m1m2m3", "m0m1m2m3m4"} {
		st.Cluster.Shutdown = Next(st, 0)
		held := ""
		for _, m := range all {
			if record.HeldByShutdown(st.Cluster, m) {
				held += m.GetMeta().GetName()
			}
		}
		if held != want {
			t.Fatalf("after %d machines have stopped, the shutdown holds %s, want %s", i, held, want)
		}
		all[i].Status.State = stopped
	}
}
