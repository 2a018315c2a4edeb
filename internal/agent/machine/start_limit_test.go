package machine

import (
	"math"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// For any arrival pattern, at most limit machines start within BootTime, and none waits without need.
func TestFreeStarts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(1, 8).Draw(t, "limit")
		now := time.Unix(1000, 0)
		var waiting int
		var started []time.Time
		for n := 0; n < 40 || waiting > 0; n++ {
			if n < 40 {
				waiting += rapid.IntRange(0, 3).Draw(t, "more")
			}
			now = now.Add(time.Duration(rapid.IntRange(1, 1500).Draw(t, "ms")) * time.Millisecond)
			for range min(waiting, freeStarts(started, limit, now)) {
				started, waiting = append(started, now), waiting-1
			}
			recent := 0
			for _, at := range started {
				if now.Sub(at) < BootTime {
					recent++
				}
			}
			if recent > limit || recent < limit && waiting > 0 {
				t.Fatalf("%d starts (limit %d) within %v, with %d waiting", recent, limit, BootTime, waiting)
			}
		}
	})
	if got := freeStarts([]time.Time{time.Now()}, 0, time.Now()); got != math.MaxInt {
		t.Errorf("without a limit: %d", got)
	}
}

func TestOrderStarts(t *testing.T) {
	priorities := map[byte]argonv1.Priority{'-': argonv1.Priority_PRIORITY_LOW, '+': argonv1.Priority_PRIORITY_HIGH}
	// Each word has the ID of a machine, its project and its priority.
	for name, tc := range map[string]struct{ waiting, startedLast, want string }{
		"by priority, and then by age":       {"1a- 3a= 2a= 4a+", "", "4a+ 2a= 3a= 1a-"},
		"projects take turns":                {"1a+ 2a+ 3a+ 4b- 5b-", "", "1a+ 4b- 2a+ 5b- 3a+"},
		"a project that has just had a turn": {"1a+ 2a+ 3b-", "a", "3b- 1a+ 2a+"},
	} {
		var waiting []*catalogv1.Machine
		for word := range strings.FieldsSeq(tc.waiting) {
			waiting = append(waiting, &catalogv1.Machine{
				Meta: &argonv1.Meta{Id: word, Project: word[1:2]}, Spec: &argonv1.MachineSpec{Priority: priorities[word[2]]},
			})
		}
		orderStarts(waiting, map[string]time.Time{tc.startedLast: time.Now()})
		var got []string
		for _, m := range waiting {
			got = append(got, m.GetMeta().GetId())
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: got %v, want %s", name, got, tc.want)
		}
	}
}
