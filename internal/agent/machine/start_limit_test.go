package machine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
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
			slices.Sort(waiting)
			chosen := slices.Clone(admitStarts(waiting, others, limit, now))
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
	if got := admitStarts([]string{"a", "b"}, nil, 0, time.Now()); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("without a limit: %v", got)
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
