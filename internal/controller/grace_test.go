package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Server s0 of eight loses its lease at second 0 and never returns. The lease TTL is 3 s.
func TestGracePeriods(t *testing.T) {
	type script func(f fixture, second int, sig *signals)
	down := func(ids ...string) script {
		return func(f fixture, second int, _ *signals) {
			if second == 0 {
				f.dead(ids...)
			}
		}
	}
	outage := func(end int) script {
		return func(_ fixture, second int, sig *signals) {
			sig.leasedSince = noon.Add(time.Duration(min(second, end)) * time.Second)
		}
	}
	returns := func(id string, seconds ...int) script {
		return func(f fixture, second int, _ *signals) {
			if slices.Contains(seconds, second) {
				f.Leases.Put(id, &argonv1.Lease{ServerId: id, Revision: int64(second)})
			}
		}
	}
	answers := func(from, until int) script {
		return func(_ fixture, second int, sig *signals) {
			sig.answering = map[string]bool{"s0": from <= second && second < until}
		}
	}
	failedLeader := func(_ fixture, _ int, sig *signals) { sig.failedLeader = "s0" }
	late := func(_ fixture, _ int, sig *signals) { sig.late = []string{"s1", "s2"} }
	flapping := func(f fixture, second int, _ *signals) {
		for _, id := range []string{"s1", "s2", "s3"} {
			if f.dead(id); second%2 == 1 {
				f.Leases.Put(id, &argonv1.Lease{ServerId: id, Revision: int64(second)})
			}
		}
	}
	for _, tt := range []struct {
		name   string
		zones  []string
		script []script
		lostAt int
	}{
		{"one server", nil, nil, 0},
		{"two servers", nil, []script{down("s1")}, 0},
		{"one zone", []string{"a", "a", "a"}, []script{down("s1", "s2")}, 0},
		{"one zone with nested zones", []string{"a/1", "a/2", "a/3"}, []script{down("s1", "s2")}, 0},
		{"many servers", nil, []script{down("s1", "s2")}, 6},
		{"many servers in several zones", []string{"a", "b", "c"}, []script{down("s1", "s2")}, 6},
		{"many servers in the only zone", slices.Repeat([]string{"a"}, 8), []script{down("s1", "s2")}, 6},
		{"many servers about to expire", nil, []script{late}, 6},
		{"servers are returning", nil, []script{down("s1", "s2"), returns("s1", 5), returns("s2", 10)}, 16},
		{"the failed leader after this server's own outage", nil, []script{outage(0), failedLeader}, 0},
		{"the failed leader answers", nil, []script{failedLeader, answers(0, 100)}, 6},
		{"one server flaps", nil, []script{down("s1", "s2"), returns("s1", 2, 4, 6, 8)}, 8},
		{"many servers flap", nil, []script{flapping}, 60},
		{"outage that other leases survive", nil, []script{outage(600)}, 606},
		{"answering", nil, []script{answers(0, 1000)}, 6},
		{"stops answering", nil, []script{answers(0, 2)}, 2},
		{"answering after an outage", nil, []script{outage(10), answers(0, 1000)}, 22},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture("s0", "s1", "s2", "s3", "s4", "s5", "s6", "s7")
			for i, zone := range tt.zones {
				f.Servers.Get(fmt.Sprint("s", i)).Zone = zone
			}
			seen := f.watched(noon.Add(-time.Second))
			f.dead("s0")
			second := 0
			for ; second < 1000; second++ {
				var sig signals
				for _, step := range tt.script {
					step(f, second, &sig)
				}
				seen = seen.observe(f.State, noon.Add(time.Duration(second)*time.Second), sig)
				if _, lost := seen.Lost["s0"]; lost {
					break
				}
			}
			if second != tt.lostAt {
				t.Errorf("lost at second %d, want %d", second, tt.lostAt)
			}
		})
	}
}

// An instance cannot report during an outage, so its update deadline counts from the outage's end.
func TestStatusAgeExcludesOutage(t *testing.T) {
	f := newFixture("a")
	f.Apps.Put("g", &catalogv1.App{Meta: meta("g"), Updating: true})
	m := f.machine("m", "a", run, running)
	m.InstanceOf = &argonv1.InstanceOf{AppId: "g"}
	f.Relink()
	seen, now := f.watched(noon), noon.Add(time.Minute)
	if age := seen.statusAge(m, now); age < time.Minute {
		t.Fatalf("age without an outage = %v", age)
	}
	seen = seen.observe(f.State, now, signals{leasedSince: now.Add(-time.Second)})
	if age := seen.statusAge(m, now); age != time.Second {
		t.Errorf("age = %v, want 1s", age)
	}
}

// Only a recent response counts. A probe that is still waiting does not.
func TestProbeResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 3 * time.Second
		var p prober
		defer p.running.Wait()
		answer := func(context.Context, *argonv1.Server) error { return nil }
		refuse := func(context.Context, *argonv1.Server) error { return errors.New("connection refused") }
		hang := func(ctx context.Context, _ *argonv1.Server) error { <-ctx.Done(); return ctx.Err() }
		for i, step := range []struct {
			probe func(context.Context, *argonv1.Server) error
			wait  time.Duration
			want  bool
		}{{hang, time.Second, false}, {answer, ttl, false}, {answer, time.Second, true}, {refuse, time.Second, false}, {answer, ttl, false}} {
			p.start(t.Context(), &argonv1.Server{Meta: meta("a")}, ttl, step.probe)
			time.Sleep(step.wait)
			if _, answering := p.results(ttl); answering["a"] != step.want {
				t.Errorf("step %d: answering = %v", i, answering["a"])
			}
		}
	})
}
