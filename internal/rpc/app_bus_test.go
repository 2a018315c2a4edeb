package rpc

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

// A bus requires only a name. Resubmitting the spec with its defaults filled in is accepted and
// changes nothing.
func TestBusDefaults(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	made, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "default"}, Spec: busSpec(nil)})
	w.must(err)
	s := made.GetResource().GetApp().GetSpec()
	if v := s.GetVolumes(); !s.GetSingleton() || len(v) != 1 || v[0].GetName() != "bus-default" || v[0].GetSizeBytes() != 10<<30 || len(s.GetTemplate().GetNetworks()) > 0 {
		t.Errorf("spec = %v", s)
	}
	again, err := client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "default", Fields: client.WholeSpec(), Spec: s})
	w.must(err)
	if n := again.GetResource().GetApp().GetStatus().GetRevision(); n != 1 {
		t.Errorf("revision after resubmitting the same spec = %d, want 1", n)
	}
}

func busSpec(change func(*argonv1.AppSpec)) *argonv1.AppSpec {
	s := &argonv1.AppSpec{Template: &argonv1.MachineSpec{Container: &argonv1.Container{Bus: true}}}
	if change != nil {
		change(s)
	}
	return s
}

func TestInvalidBus(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	for want, change := range map[string]func(*argonv1.AppSpec){
		"bus b: a message bus is built in":              func(s *argonv1.AppSpec) { s.Template.Container.ImageId = "app" },
		"bus b: a message bus has exactly one instance": func(s *argonv1.AppSpec) { s.Instances = new(uint32(2)) },
		"are fixed: omit them":                          func(s *argonv1.AppSpec) { s.Template.Container.Command = []string{"sh"} },
		"bus b: a message bus has exactly one volume": func(s *argonv1.AppSpec) {
			s.Volumes = []*argonv1.AppVolume{{Local: true}}
		},
		`messaging group name "A b"`: func(s *argonv1.AppSpec) {
			s.Template.Container = &argonv1.Container{ImageId: "app", MessagingGroup: "A b"}
		},
	} {
		_, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "b"}, Spec: busSpec(change)})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestCreateBus(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	res, err := call(t, w.apps.CreateBus, &argonv1.CreateBusRequest{})
	w.must(err)
	if app := res.GetApp(); app.GetMeta().GetName() != "default" || !app.GetSpec().GetTemplate().GetContainer().GetBus() {
		t.Errorf("default bus = %v", app)
	}
	res, err = call(t, w.apps.CreateBus, &argonv1.CreateBusRequest{Name: "orders", SizeBytes: 2 << 30, LimitBytes: 1 << 30, Replicas: 1, MemoryBytes: 512 << 20})
	w.must(err)
	spec := res.GetApp().GetSpec()
	if v, m := spec.GetVolumes()[0], spec.GetTemplate(); v.GetSizeBytes() != 2<<30 || v.GetReplicas() != 1 || m.GetMemoryBytes() != 512<<20 ||
		strings.Join(m.GetContainer().GetArguments(), " ") != "--limit=1024MiB" {
		t.Errorf("spec = %v", spec)
	}
}
