package appplan

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestHealthCheckInheritsFromImage(t *testing.T) {
	type check = argonv1.HealthCheck
	command, second := []string{"probe"}, durationpb.New(time.Second)
	image := &check{Command: command, Interval: durationpb.New(1500 * time.Millisecond), Retries: 5}
	st := catalog.NewState()
	st.Images.Put("i", &catalogv1.Image{Meta: &argonv1.Meta{Id: "i"}, Config: &argonv1.ImageConfig{Health: image}})
	for name, tt := range map[string]struct {
		own, want *check
		task      bool
	}{
		"no check":  {want: image},
		"task":      {task: true},
		"disabled":  {own: &check{Disabled: true}},
		"own probe": {own: &check{Port: 80}, want: &check{Port: 80}},
		"options":   {own: &check{Interval: second, NoRestart: true}, want: &check{Command: command, Interval: second, Retries: 5, NoRestart: true}},
	} {
		if got := HealthCheck(st, &argonv1.Container{ImageId: "i", Health: tt.own}, tt.task); !proto.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
