package whatif

import (
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// The controller collects an automatic image only when no revision has needed it for a day.
func TestImageCollection(t *testing.T) {
	st := catalog.NewState()
	st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{}}
	for _, id := range []string{"current", "manual", "previous", "unused"} {
		st.Images.Put(id, &catalogv1.Image{Meta: &argonv1.Meta{Id: id, Name: id}, Automatic: id != "manual"})
	}
	spec := func(id string) *argonv1.AppSpec {
		return &argonv1.AppSpec{Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: id}}}
	}
	st.Apps.Put("web", &catalogv1.App{
		Meta: &argonv1.Meta{Id: "web", Name: "web"}, Desired: argonv1.DesiredState_DESIRED_STATE_STOPPED,
		Spec: spec("current"), History: []*argonv1.AppRevision{{Spec: spec("previous")}},
	})
	s := NewSimulation(st, time.Now())
	after := func(d time.Duration, want ...string) {
		t.Helper()
		s.Settle(time.Minute, time.Minute)
		s.now = s.now.Add(d)
		s.Settle(time.Minute, time.Minute)
		if got := slices.Sorted(maps.Keys(maps.Collect(s.State.Images.All()))); !slices.Equal(got, want) {
			t.Fatalf("images are %v, want %v", got, want)
		}
	}
	after(23*time.Hour, "current", "manual", "previous", "unused")
	after(2*time.Hour, "current", "manual", "previous")
	web := proto.CloneOf(s.State.Apps.Get("web"))
	web.History = nil
	s.Put(web)
	after(25*time.Hour, "current", "manual")
}
