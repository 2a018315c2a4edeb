package controller

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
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
				g := updated(r.Apps.Get("g"), "new")
				g.Spec.UpdateDeadline, r.unhealthy = durationpb.New(limit), "new"
				r.Apps.Put("g", g)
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
