package controller

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// When the replica count is lowered to one, the planner prefers to keep the replica that is on the
// primary, or on a server that is not drained.
func TestLoweredReplicaCount(t *testing.T) {
	for want, change := range map[string]func(fixture, *catalogv1.Volume){
		"a:in b:gone":   func(fixture, *catalogv1.Volume) {},
		"a:gone b:in":   func(f fixture, _ *catalogv1.Volume) { f.Servers.Get("a").Drain = &argonv1.Drain{} },
		"a:leaves b:in": func(_ fixture, v *catalogv1.Volume) { v.Attachment = &argonv1.Attachment{ServerId: "b"} },
	} {
		f := newFixture("a", "b")
		change(f, f.volume("v", 1, "a:in", "b:in"))
		if got := strings.Join(show(f.plan(time.Minute)[0].Put[0].(*catalogv1.Volume)), " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestImageReplicaCount(t *testing.T) {
	for _, wanted := range []uint32{1, 3} {
		f := newFixture("a", "b", "c")
		f.Images.Put("i", &catalogv1.Image{Meta: meta("i"), SizeBytes: gib, DesiredReplicas: wanted, Copies: []*argonv1.ImageCopy{
			{ServerId: "a", Ready: true}, {ServerId: "b", Ready: true, Moving: wanted == 1},
		}})
		actions := f.plan(time.Minute)
		if len(actions) != 1 || len(actions[0].Put[0].(*catalogv1.Image).GetCopies()) != int(wanted) {
			t.Errorf("planned %+v, want %d copies", actions, wanted)
		}
	}
}
