package apps

import (
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

func TestMountImageVolumes(t *testing.T) {
	app := func(volumes ...string) *catalogv1.App {
		s := &argonv1.AppSpec{Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "I"}}}
		for _, name := range volumes {
			s.Volumes = append(s.Volumes, &argonv1.AppVolume{Name: name, Path: "/data"})
		}
		return &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "db"}, Spec: s}
	}
	own := appplan.ImageVolume(app(), "/data").GetName()
	restored := strings.Replace(own, "db", "other", 1)
	for name, tt := range map[string]struct {
		stored, written *catalogv1.App
		want            []string
	}{
		"new app":                    {nil, app(), []string{own}},
		"change without a restart":   {app(), app(), nil},
		"volume with a former name":  {app(restored), app(), []string{restored}},
		"replaced by a named volume": {app(own), app(own, "named"), []string{"named"}},
	} {
		st := catalog.NewState()
		config := &argonv1.ImageConfig{Volumes: []string{"/data", "/data/inner", "/run"}}
		st.Images.Put("I", &catalogv1.Image{Meta: &argonv1.Meta{Id: "I", Name: "i"}, Config: config})
		if tt.stored != nil {
			st.Apps.Put("A", tt.stored)
		}
		mountImageVolumes(st, tt.written)
		got := tt.written.GetSpec().GetVolumes()
		if !slices.EqualFunc(got, tt.want, func(v *argonv1.AppVolume, name string) bool { return v.GetName() == name }) {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
