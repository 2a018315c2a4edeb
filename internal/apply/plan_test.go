package apply

import (
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// sampleState returns a cluster with a few resources.
func sampleState() *State {
	p := newState()
	meta := func(name string) *argonv1.Meta { return &argonv1.Meta{Id: "ID-" + name, Name: name, Revision: 7} }
	p.add("network", &argonv1.Network{Meta: meta("shop"), Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.7.0.0/16"}}},
	}})
	p.add("volume", &argonv1.Volume{
		Meta: &argonv1.Meta{Name: "data"},
		Spec: &argonv1.VolumeSpec{
			SizeBytes: 1 << 30, Replicas: 2, Store: argonv1.VolumeStore_VOLUME_STORE_MIRROR,
		},
	})
	p.add("machine", &argonv1.Machine{
		Meta: &argonv1.Meta{Name: "old", Labels: map[string]string{"role": "db"}},
		Spec: &argonv1.MachineSpec{
			Cpus: 1, MemoryBytes: 1 << 30, Stopped: true, Image: "debian", VolumeIds: []string{"data"}, Networks: []*argonv1.NetworkInterface{{Mac: "52:54:00:00:00:01", NetworkId: "shop", Addresses: []string{"10.7.0.9"}}},
		},
	})
	p.add("app", &argonv1.App{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.AppSpec{
			Instances: new(uint32(2)), Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "nginx-1-27"}},
		},
	})
	p.add("machine", &argonv1.Machine{Meta: &argonv1.Meta{Name: "busy"}, Spec: &argonv1.MachineSpec{}})
	p.refer(appImage, meta("nginx-1-27"), "nginx-1-27", "nginx:1.27")
	p.refer("image", meta("debian"), "debian")
	return p
}

// A plan creates missing resources and updates differing ones. All errors are reported before
// anything is changed.
func TestApplyPlans(t *testing.T) {
	for _, tt := range []struct{ text, steps, err string }{
		{"kind: network\nname: shop\nspec: {overlay: {}}", "", ""},
		{"kind: network\nname: shop\nspec: {overlay: {isolated: true}}", "", "f, line 1: network shop exists, and apply cannot change its spec.overlay.isolated from false to true"},
		{"kind: volume\nname: data\nsizeBytes: 2GiB\nreplicas: 2", "volume data: change spec.sizeBytes 1.0 GiB → 2.0 GiB", ""},
		{
			"kind: machine\nname: old\nimage: debian\nspec: {volumeIds: [data], networks: [{networkId: shop}], memoryBytes: 2GiB}",
			"machine old: change spec.memoryBytes 1.0 GiB → 2.0 GiB", "",
		},
		{"kind: app\nname: web\nspec: {instances: 2, template: {container: {imageId: nginx:1.27}}}", "", ""},
		{"kind: app\nname: web\nspec: {template: {container: {imageId: ID-nginx-1-27}}}", "", ""},
		{"kind: app\nname: web\nspec: {template: {container: {imageId: nginx:1.28}}}", "app web: change spec.template.container.imageId nginx-1-27 → nginx:1.28", ""},
		{"kind: app\nname: web\nspec: {template: {container: {secrets: [{name: key}]}}}", "", `spec.template.container.secrets.name: secret "key" not found [CREATE secret key]`},
		{"kind: app\nname: web\nspec: {singleton: true}", "", "apply cannot change its spec.singleton from false to true"},
		{"kind: app\nname: web\nlabels: {a: b}", "app web: change labels none → a=b", ""},
		{"kind: machine\nname: old\nspec: {model: {xenMode: pv}}", "machine old: change spec.model.xenMode unspecified → pv", ""},
		{"kind: machine\nname: old\nspec: {model: {architecture: x86-64, hypervisor: any}}", "", ""},
		{"kind: machine\nname: busy\nspec: {model: {hypervisor: xen}}", "", "stop it before you change its spec.model.hypervisor"},
		{"kind: machine\nname: old\nspec: {model: {architecture: s390x}}", "", "apply cannot change its spec.model.architecture"},
		{"kind: machine\nname: old\nlabels: {role: db}", "", ""},
		{"kind: machine\nname: old\nlabels: {role: web}", "machine old: change labels role=db → role=web", ""},
		{"kind: machine\nname: new\nlabels: {role: web}\nimage: https://example.org/debian.qcow2", "machine new: create", ""},
		{"kind: machine\nname: new\nimage: ./debian.qcow2", "", `"./debian.qcow2" is a file: import it first`},
		{"kind: app\nname: new", "", "app new: spec.template.container.imageId is required"},
		{"kind: machine\nname: new\nimage: windows", "", `machine new: spec.image: image "windows" not found in the cluster or the files`},
		{
			"kind: floating-ip\nname: site\nspec: {networkId: office, ips: [192.0.2.7], to: {machineId: db}}\n---\nkind: app\nname: db\nspec: {singleton: true, template: {container: {imageId: db:1}}}\n---\nkind: network\nname: office",
			"network office: create\napp db: create\nfloating-ip site: create", "",
		},
		{"kind: floating-ip\nname: site\nspec: {networkId: office, to: {machineId: db}}", "", `network "office" not found in the cluster or the files` + "\n" + `f, line 1: floating-ip site: spec.to.machineId: machine "db" not found`},
	} {
		list, err := Read("f", []byte(tt.text))
		if err == nil {
			err = Sort(list)
		}
		if err != nil {
			t.Errorf("%s: %v", tt.text, err)
			continue
		}
		steps, err := sampleState().Plan(list)
		if tt.err != "" {
			if err == nil || !strings.Contains(resourcetest.Describe(err), tt.err) {
				t.Errorf("%s: %v, want %q", tt.text, err, tt.err)
			}
			continue
		}
		var lines []string
		for _, s := range steps {
			lines = append(lines, fmt.Sprint(s))
		}
		if got := strings.Join(lines, "\n"); err != nil || got != tt.steps {
			t.Errorf("%s\nis planned as\n%s\n%v, want\n%s", tt.text, got, err, tt.steps)
		}
	}
}

// The cluster stores an image's source URL without credentials. A second apply must still recognise
// the image.
func TestApplyFindsImageByRedactedURL(t *testing.T) {
	p := &State{names: map[resource.Object]string{object("image", "https://xxxxx@host/a.img"): "a"}}
	if got := p.nameOf(schema.Reference{Kind: "image", Name: "https://u:secret@host/a.img"}); got != "a" {
		t.Errorf("got %q", got)
	}
}

func TestAliasHidesNoNameOrID(t *testing.T) {
	p := newState()
	p.refer("image", &argonv1.Meta{Id: "A", Name: "debian"}, "debian")
	p.refer("image", &argonv1.Meta{Id: "B", Name: "other"}, "other", "debian", "A")
	for _, key := range []string{"debian", "A"} {
		if got := p.nameOf(schema.Reference{Kind: "image", Name: key}); got != "debian" {
			t.Errorf("%s refers to %s, want debian", key, got)
		}
	}
}
