package controller

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// In every test case, the server named "a" has no lease at the simulated time noon.
func TestLost(t *testing.T) {
	leases := func(f fixture, seen Observation, at time.Time, servers ...string) Observation {
		f.dead("a", "b")
		for _, s := range servers {
			f.alive(s)
		}
		return seen.Observe(f.State, at)
	}
	for _, tt := range []struct {
		name string
		see  func(f fixture) Observation
		want bool
	}{
		{"without a lease", func(f fixture) Observation {
			return leases(f, Observation{}, noon.Add(-time.Hour), "a", "b")
		}, true},
		{"just joined", func(f fixture) Observation {
			joined := f.Servers.Get("a")
			f.Servers.Delete("a")
			seen := leases(f, Observation{}, noon.Add(-time.Hour), "b")
			f.Servers.Put("a", joined)
			return leases(f, seen, noon.Add(-time.Second), "a", "b")
		}, false},
		{"whole cluster just restarted", func(f fixture) Observation {
			seen := leases(f, Observation{}, noon.Add(-time.Hour), "a", "b")
			seen = leases(f, seen, noon.Add(-time.Minute))
			return leases(f, seen, noon.Add(-time.Second), "b")
		}, false},
		{"other server just acquired a new lease", func(f fixture) Observation {
			seen := leases(f, Observation{}, noon.Add(-time.Hour), "a", "b")
			f.alive("b")
			f.Leases.Get("b").Revision = 9
			return seen.Observe(f.State, noon.Add(-time.Second))
		}, false},
		{"new observer", func(fixture) Observation { return Observation{} }, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture("a", "b")
			seen := tt.see(f)
			f.dead("a")
			if f.Leases.Get("b") == nil {
				f.alive("b")
			}
			if _, got := seen.Observe(f.State, noon).Lost["a"]; got != tt.want {
				t.Errorf("lost: %v, want %v", got, tt.want)
			}
		})
	}
	f := newFixture("a", "b")
	seen := leases(f, Observation{}, noon.Add(-time.Hour), "a", "b")
	if lost := leases(f, seen, noon).Lost; len(lost) > 0 {
		t.Errorf("%v are lost although no server has a lease", lost)
	}
	p := &Planner{st: f.State}
	if !p.lost("nobody") {
		t.Error("a server that is not in the catalog is not lost")
	}
}

// A failed server is declared lost after the same delay, even if the servers' clocks are wrong or
// jump.
func TestLossDetectionIgnoresRemoteClocks(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		wrong := rapid.Custom(func(t *rapid.T) *timestamppb.Timestamp {
			return timestamppb.New(noon.Add(time.Duration(rapid.Int64Range(-1e5, 1e5).Draw(t, "seconds ahead")) * time.Second))
		})
		f := newFixture("a", "b", "c")
		for _, id := range []string{"a", "b", "c"} {
			f.Servers.Get(id).Meta.Created = wrong.Draw(t, "created")
			f.Leases.Get(id).Since = wrong.Draw(t, "since")
		}
		m := f.machine("m", "a", argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_RUNNING)
		m.Meta.Created, m.Status.Since = wrong.Draw(t, "created"), wrong.Draw(t, "since")
		begin := noon
		seen := Observation{}.Observe(f.State, begin)
		seen = seen.Observe(f.State, begin.Add(6*time.Second))
		f.dead("a")
		at := begin.Add(6*time.Second + time.Millisecond)
		seen = seen.Observe(f.State, at)
		if got := reasons(Plan(f.State, at, seen, nil)); !slices.Contains(got, "server-lost") || !slices.Contains(got, "machine-placed") {
			t.Fatalf("events after a failed: %v", got)
		}
	})
}

// The time of the last run of periodic work may have been recorded by a server with a wrong clock.
// The next run must then be neither postponed indefinitely nor started immediately.
func TestIntervalsTolerateClockErrors(t *testing.T) {
	p := NewPlanner()
	p.now = noon
	for _, tt := range []struct {
		ago  time.Duration
		want bool
	}{
		{time.Hour, true},
		{time.Hour - time.Second, false},
		{-time.Second, false}, // slight clock skew
		{-time.Hour, false},
		{-40 * 24 * time.Hour, true},
	} {
		if got := p.due(timestamppb.New(noon.Add(-tt.ago)), time.Hour); got != tt.want {
			t.Errorf("hourly task last run %v ago: due = %v", tt.ago, got)
		}
	}
}

func TestServerLossAndReturnEvents(t *testing.T) {
	f := newFixture("a", "b").dead("a")
	seen, p := f.watched(noon), NewPlanner()
	var plan []Action
	step := func(at time.Duration, what string, want ...string) {
		t.Helper()
		now := noon.Add(at)
		seen = seen.Observe(f.State, now)
		lease := catalog.Ref{Kind: catalog.KindLease, ID: "a"}
		plan = p.Plan(f.State, catalog.Changes{Refs: map[catalog.Ref]struct{}{lease: {}}}, now, seen)
		f.State = f.Clone() // the planner retains the previous state, so modify a copy
		if got := reasons(plan); !slices.Equal(got, want) {
			t.Errorf("events %v when %s, want %v", got, what, want)
		}
	}
	carriedOut := func() {
		for _, a := range plan {
			p.Done(a)
		}
	}
	step(0, "the server is lost", "server-lost")
	p.Failed(plan...)
	step(time.Second, "the commit failed", "server-lost")
	carriedOut()
	step(2*time.Second, "the server is still lost")
	carriedOut()
	f.alive("a")
	step(3*time.Second, "the server returns", "server-returned")
	carriedOut()
	step(4*time.Second, "the server stays up")
	carriedOut()
	f.dead("a")
	step(5*time.Second, "the server is lost again", "server-lost")
}

// A checkpoint that never starts is aborted after a timeout, and a failed checkpoint is removed
// after a timeout. Both timeouts are measured by the leader's clock.
func TestCheckpointTimeoutsUseLeaderClock(t *testing.T) {
	for _, ahead := range []time.Duration{-48 * time.Hour, 0, 48 * time.Hour} {
		f := newFixture("a", "b")
		m := f.machine("m", "a", argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_RUNNING)
		m.Spec.VolumeIds = []string{"v"}
		f.checkpoint("c", cpRequested, -ahead)
		seen := f.watched(noon)
		state := func(after time.Duration) argonv1.CheckpointState {
			now := noon.Add(after)
			c := f.Checkpoints.Get("c")
			for _, a := range Plan(f.State, now, seen.Observe(f.State, now), nil) {
				for _, rec := range a.Put {
					if r, ok := rec.(*catalogv1.Checkpoint); ok {
						c = r
					}
				}
			}
			return c.GetState()
		}
		if got := state(checkpointStartTimeout - time.Second); got != cpRequested {
			t.Errorf("clock %v ahead: state %v before the timeout", ahead, got)
		}
		if got := state(checkpointStartTimeout + time.Second); got != cpFailed {
			t.Errorf("clock %v ahead: state %v after the timeout", ahead, got)
		}
	}
}
