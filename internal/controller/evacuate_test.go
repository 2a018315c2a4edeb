package controller

import (
	"fmt"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestEvacuationKeepsLimits(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(f fixture)
		want   int
	}{
		"default limit":           {func(fixture) {}, 2},
		"configured limit":        {func(f fixture) { f.Servers.Get("a").Drain.Parallel = 5 }, 5},
		"copy in progress":        {func(f fixture) { f.volume("v7", 2, "a:in", "b:in", "c:out") }, 1},
		"link limit":              {func(f fixture) { f.Servers.Get("a").Zone, f.Cluster.Settings.BalanceLinkMoves = "far", 1 }, 1},
		"under-replicated volume": {func(f fixture) { f.volume("v7", 2, "a:in") }, 3},
		"lost server":             {func(f fixture) { f.dead("a") }, 8},
	} {
		f := newFixture("a", "b", "c", "d")
		f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{ScrubOff: true}}
		f.Servers.Get("a").Drain = &argonv1.Drain{Evacuate: true}
		for i := range 8 {
			f.volume(fmt.Sprint("v", i), 2, "a:in", "b:in")
		}
		tt.change(f)
		if got := len(f.plan(time.Minute)); got != tt.want {
			t.Errorf("%s: %d volumes are copied, want %d", name, got, tt.want)
		}
	}
}
