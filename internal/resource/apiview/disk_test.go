package apiview

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestDiskFailureImpact(t *testing.T) {
	st := resourcetest.NewState("a", "b")
	s := resourcetest.SetDisks(st, "a", 50, 50)
	resourcetest.SetDisks(st, "b", 50, 50, 50).Disks[2].Problem = "it burns"
	resourcetest.PutVolume(st, "alone", "a/d1")
	resourcetest.PutVolume(st, "away", "a/d1", "c/main")
	resourcetest.PutVolume(st, "bad", "a/d1", "b/d2")
	resourcetest.PutVolume(st, "behind", "a/d1", "b/main").Replicas[1].State = outOfSync
	resourcetest.PutVolume(st, "stale", "a/d1", "b/main").Replicas[0].State = outOfSync
	resourcetest.PutVolume(st, "three", "a/d1", "b/main", "b/d1")
	resourcetest.PutVolume(st, "two", "a/d1", "b/main")
	resourcetest.PutVolume(st, "within", "a/d1", "a/main")
	var got []string
	for _, d := range diskViews(st.Relink(), s) {
		got = append(got, fmt.Sprint(d.GetReplicas(), d.GetVolumesLostOnFailure(), d.GetVolumesLeftWithOneReplica()))
	}
	if want := []string{"1 [] [within]", "8 [alone away bad behind] [two within]"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDiskFullForecast(t *testing.T) {
	for daily, want := range map[uint64]string{
		0: "", 2 << 30: "", 3 << 30: "disk d1 on server a will be full within 10 days", 50 << 30: "disk d1 on server a will be full within 1 day",
	} {
		st := resourcetest.NewState("a", "b", "c")
		resourcetest.SetDisks(st, "a", 1, 28)
		st.Usage.Get("a").Disks[1].DailyBytes = daily
		if got, _, _ := strings.Cut(strings.Join(resourcetest.DescribeHints(Hints(Warnings(st))), "; "), " at the current rate"); got != want {
			t.Errorf("%d bytes per day: got %q, want %q", daily, got, want)
		}
	}
}
