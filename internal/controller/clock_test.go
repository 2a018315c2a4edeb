package controller

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// A job's time limit and an update's deadline do not depend on the clock of the instance's server.
func TestDeadlinesIgnoreClockOffset(t *testing.T) {
	const limit = 20 * time.Second
	for _, tt := range []struct {
		name    string
		start   func(*testing.T) *appCluster
		expired func(*appCluster) bool
	}{
		{
			name: "time limit",
			start: func(t *testing.T) *appCluster {
				r := newAppCluster(t, jobApp(&argonv1.Job{Tasks: 1, TimeLimit: durationpb.New(limit)}), "a")
				r.endlessTasks = true
				return r
			},
			expired: func(r *appCluster) bool { return slices.Contains(r.eventReasons, "app-failed") },
		},
		{
			name: "update deadline",
			start: func(t *testing.T) *appCluster {
				r := newAppCluster(t, webApp(), "a", "b", "c")
				r.settle()
				app := updated(r.Apps.Get("g"), "new")
				app.Spec.UpdateDeadline, r.unhealthy = durationpb.New(limit), "new"
				r.Apps.Put("g", app)
				return r
			},
			expired: func(r *appCluster) bool { return slices.Contains(r.eventReasons, "app-rolled-back") },
		},
	} {
		for _, offset := range []time.Duration{-time.Hour, 0, time.Hour} {
			t.Run(tt.name+"/"+offset.String(), func(t *testing.T) {
				r := tt.start(t)
				r.clockOffset = offset
				if r.advance(limit / 2); tt.expired(r) {
					t.Fatal("expired too early")
				}
				if r.advance(limit); !tt.expired(r) {
					t.Fatalf("did not expire; events: %v", r.eventReasons)
				}
			})
		}
	}
}

func TestCronJobFollowsOnlyLastingClockStep(t *testing.T) {
	r, p := newAppCluster(t, jobApp(&argonv1.Job{Tasks: 1, Schedule: "0 13 * * *"}), "a"), NewPlanner()
	stepped := noon.Add(time.Hour)
	p.queue.cron.advance(stepped, time.Hour)
	for _, since := range []time.Duration{0, clockStepHold} {
		events := reasons(p.Plan(r.State, catalog.Changes{}, stepped.Add(since), r.seen))
		if slices.Contains(events, "app-started") != (since > 0) {
			t.Errorf("%v after the step: events %v", since, events)
		}
	}
}

func TestCronJobRecoversFromWrongClock(t *testing.T) {
	app := jobApp(&argonv1.Job{Tasks: 1, Schedule: "* * * * *"})
	app.RunStarted = timestamppb.New(noon.AddDate(1, 0, 0))
	r := newAppCluster(t, app, "a")
	if r.advance(70 * time.Second); r.Apps.Get("g").GetRun() != 1 {
		t.Errorf("want one run, got %v", r.Apps.Get("g"))
	}
}
