package tenancy

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestFixedLimits(t *testing.T) {
	app := func(instances uint32, volumes ...*argonv1.AppVolume) func(*catalog.State, *argonv1.Meta) {
		return func(st *catalog.State, meta *argonv1.Meta) {
			st.Apps.Put(meta.GetId(), &catalogv1.App{Meta: meta, Spec: &argonv1.AppSpec{Instances: &instances, Volumes: volumes}})
		}
	}
	perInstance := &argonv1.AppVolume{Name: "data-{instance}"}
	for what, tt := range map[string]struct {
		allowed int
		add     func(*catalog.State, *argonv1.Meta)
	}{
		"apps":    {2048, app(0)},
		"mounts":  {256, app(0, perInstance)},
		"volumes": {1, app(10_000, perInstance)},
		"snapshots": {256, func(st *catalog.State, meta *argonv1.Meta) {
			st.Volumes.Put(meta.GetId(), &catalogv1.Volume{Meta: meta, Snapshots: slices.Repeat([]*argonv1.Snapshot{{}}, 64)})
		}},
		"firewall rules": {512, func(st *catalog.State, meta *argonv1.Meta) {
			st.Firewall.Put(meta.GetId(), &catalogv1.FirewallRule{Meta: meta})
		}},
	} {
		empty, full := catalog.NewState(), catalog.NewState()
		for i := range tt.allowed {
			tt.add(full, &argonv1.Meta{Id: fmt.Sprint(i), Name: fmt.Sprint("a", i)})
		}
		over := full.Clone()
		tt.add(over, &argonv1.Meta{Id: "last", Name: "last"})
		if err := CheckLimits(full, over); err == nil || !strings.Contains(err.Error(), "too many "+what) {
			t.Errorf("%s beyond the limit: got %v", what, err)
		}
		if err := CheckLimits(empty, full); err != nil {
			t.Errorf("%s within the limit: %v", what, err)
		}
		if err := CheckLimits(over, over); err != nil {
			t.Errorf("%s that a cluster admin has added: %v", what, err)
		}
	}
}
