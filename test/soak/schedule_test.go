package soak

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestSchedule(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seed := rapid.Uint64().Draw(t, "seed")
		const during = 10 * time.Minute
		steps := Schedule(seed, 5, during)
		if !reflect.DeepEqual(steps, Schedule(seed, 5, during)) {
			t.Fatal("the same seed produced a different schedule")
		}
		for i, s := range steps {
			if i > 0 && beginsDuring(s, steps[i-1]) {
				if outage := steps[i-1]; outage.Fault == Quorum && slices.Contains(outage.Servers, s.Servers[0]) {
					t.Fatalf("%v hits a server that is dead after %v", s, outage)
				}
				continue
			}
			hit := make(map[int]int)
			for _, other := range steps[:i] {
				if other.At > s.At {
					t.Fatalf("%v comes after %v", other, s)
				}
				if other.At+other.Lasts < s.At {
					continue
				}
				for _, n := range other.Servers {
					hit[n]++
				}
			}
			for _, n := range s.Servers {
				hit[n]++
			}
			for n, times := range hit {
				if times > 1 {
					t.Fatalf("s%d has two faults at %v", n+1, s.At)
				}
			}
			if len(hit) > 2 && len(hit) != len(s.Servers) {
				t.Fatalf("%d servers have faults at %v", len(hit), s.At)
			}
		}
	})
}

// beginsDuring reports whether s is a fault that may overlap with an outage, and does so.
func beginsDuring(s, outage Step) bool {
	return slices.Contains(outages, outage.Fault) && slices.Contains(duringOutage, s.Fault) &&
		s.At > outage.At && s.At < outage.At+outage.Lasts
}

func TestScheduleHasEveryFault(t *testing.T) {
	seen, overlaps := make(map[Fault]int), make(map[[2]Fault]bool)
	steps := Schedule(1, 5, 24*time.Hour)
	for i, s := range steps {
		seen[s.Fault]++
		if i > 0 && beginsDuring(s, steps[i-1]) {
			overlaps[[2]Fault{s.Fault, steps[i-1].Fault}] = true
		}
	}
	if want := len(outages) * len(duringOutage); len(overlaps) != want {
		t.Errorf("%d combinations of a fault and an outage were scheduled, want %d: %v", len(overlaps), want, overlaps)
	}
	for _, w := range weights {
		if seen[w.fault] == 0 {
			t.Errorf("fault %s was never scheduled", w.fault)
		}
	}
}
