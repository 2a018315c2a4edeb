package machine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// For any arrival pattern, at most limit machines start within BootTime, the oldest start first,
// and all start eventually.
func TestAdmitStarts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(1, 8).Draw(t, "limit")
		now := time.Unix(1000, 0)
		var waiting []string
		begun := map[string]time.Time{}
		for n := 0; n < 40 || len(waiting) > 0; n++ {
			if n < 40 {
				for range rapid.IntRange(0, 3).Draw(t, "more") {
					waiting = append(waiting, fmt.Sprintf("%03d", 999-len(begun)-len(waiting)))
				}
			}
			now = now.Add(time.Duration(rapid.IntRange(1, 1500).Draw(t, "ms")) * time.Millisecond)
			var others []time.Time
			for _, at := range begun {
				others = append(others, at)
			}
			now := now
			chosen := admitStarts(waiting, samePriority, others, limit, now)
			for _, id := range chosen {
				begun[id] = now
			}
			waiting = slices.DeleteFunc(waiting, func(id string) bool { return slices.Contains(chosen, id) })
			if len(chosen) > 0 && len(waiting) > 0 && slices.Max(chosen) > slices.Min(waiting) {
				t.Fatalf("%v started before %v", chosen, waiting)
			}
			recent := 0
			for _, at := range begun {
				if now.Sub(at) < BootTime {
					recent++
				}
			}
			if recent > limit || recent < limit && len(waiting) > 0 {
				t.Fatalf("%d starts (limit %d) within %v, with %d waiting", recent, limit, BootTime, len(waiting))
			}
		}
	})
	if got := admitStarts([]string{"b", "a"}, samePriority, nil, 0, time.Now()); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("without a limit: %v", got)
	}
}

func samePriority(string) int { return 0 }

func TestAdmitStartsByPriority(t *testing.T) {
	priority := func(id string) int { return map[string]int{"a": -1, "d": 1}[id] }
	if got, want := admitStarts([]string{"a", "c", "b", "d"}, priority, nil, 2, time.Now()), []string{"d", "b"}; !slices.Equal(got, want) {
		t.Errorf("admitted %v, want %v", got, want)
	}
}
