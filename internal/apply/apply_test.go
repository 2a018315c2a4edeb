package apply

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// Each error names its file, document and field.
func TestReadErrors(t *testing.T) {
	for _, tt := range []struct{ text, want string }{
		{"kind: app\nname: web\nspec: {copys: 3}", `f, line 1: app web: spec.copys: unknown field (want one of instances, everywhere,`},
		{"kind: network\nname: a\n---\n\n# the shop\nkind: prog\nname: web", `f, line 5: invalid kind prog (want one of network, project, group, user,`},
		{"name: web", `f, line 1: invalid kind <nil> (want one of`},
		{"kind: app", "f, line 1: app: name is required"},
		{"kind: app\nname: web\nspec: {instances: many}", `spec.instances: invalid number "many"`},
		{"kind: app\nname: web\nspec: {instances: -1}", `spec.instances: invalid number "-1"`},
		{"kind: app\nname: web\nspec: {template: {container: {ulimits: [{hard: -1}, {hard: x}]}}}", `ulimits[1].hard: invalid number "x"`},
		{"kind: app\nname: web\nspec: {singleton: 1}", "spec.singleton: must be true or false"},
		{"kind: app\nname: web\nspec:", "spec: value is empty: set it or omit the field"},
		{"kind: app\nname: web\nspec: {template: {memoryBytes: much}}", `spec.template.memoryBytes: "much": invalid size`},
		{"kind: app\nname: web\nspec: {template: {stopTimeout: soon}}", `spec.template.stopTimeout: invalid duration "soon" (want a value such as 10s or 5m)`},
		{"kind: app\nname: web\nspec: {template: {container: {environment: {A: b}}}}", "spec.template.container.environment: must be a list"},
		{"kind: app\nname: web\nspec: {template: {container: {environment: [1]}}}", "environment[0]: 1 is not a string: put it in quotes"},
		{"kind: app\nname: web\nspec: {volumes: [{name: a, pth: /a}]}", "spec.volumes[0].pth: unknown field"},
		{"kind: app\nname: web\nlabels: [a]", "labels: must be a map"},
		{"kind: app\nname: web\nspec: {serverLabels: {a: 1}, server_labels: {}}", "spec.serverLabels.a: 1 is not a string"},
		{"kind: app\nname: web\nspec: {serverLabels: {}, server_labels: {}}", "spec.server_labels is given twice"},
		{"kind: firewall\nname: a\nspec: {action: maybe}", `spec.action: invalid value "maybe" (want one of allow, deny)`},
		{"kind: network\nname: a\nspec: {overlay: {}, lan: {}}", "network a: "},
		{"kind: network\nname: a\nname: b", "already"},
		{"kind: network\n name: a", "line 2"},
		{"kind: network\nname: a\n---\nkind: network\nname: b\n  bad: 1", "f, line 4: "},
		{"- a", "document must be a map of fields"},
	} {
		list, err := Read("f", []byte(tt.text))
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("Read(%q) = %v, %v; want error %q", tt.text, list, err, tt.want)
		}
	}
	list, err := Read("f", []byte("kind: volume\nname: a\n---\nkind: volume\nname: a\n"))
	if err != nil {
		t.Fatal(err)
	}
	if err := Sort(list); err == nil || err.Error() != "f, line 4: volume a is already defined in f, line 1" {
		t.Errorf("duplicate document: %v", err)
	}
}

func read(t *testing.T, text string) *Document {
	t.Helper()
	list, err := Read("f", []byte(text))
	if err != nil || len(list) != 1 {
		t.Fatalf("%q: %v, %v", text, list, err)
	}
	return list[0]
}

// The comparison with a resource covers only the fields that the YAML document sets. After the
// document is merged into the resource, no differences remain.
func TestCompare(t *testing.T) {
	have := &argonv1.App{
		Meta: &argonv1.Meta{Name: "web", Labels: map[string]string{"role": "web"}},
		Spec: &argonv1.AppSpec{Instances: new(uint32(2)), Volumes: []*argonv1.AppVolume{{Name: "a", Path: "/a", SizeBytes: 1 << 30}}, Template: &argonv1.MachineSpec{
			MemoryBytes: 256 << 20, Container: &argonv1.Container{
				ImageId: "app", Environment: []string{"A=1"}, Health: &argonv1.HealthCheck{Port: 80},
				Secrets: []*argonv1.SecretRef{{Name: "key", Path: "/run/secrets/key", Version: 3}},
			},
		}},
	}
	for _, tt := range []struct{ said, want string }{
		{"spec: {instances: 2}", ""},
		{"labels: {role: web}", ""},
		{"spec: {template: {memoryBytes: 256MiB, container: {imageId: app, environment: [A=1], secrets: [{name: key}]}}, volumes: [{name: a}]}", ""},
		{"spec: {instances: 3, template: {memoryBytes: 512MiB}}", "spec.instances 2 → 3 (spec.instances), spec.template.memoryBytes 256 MiB → 512 MiB (spec.template.memory_bytes)"},
		{"spec: {singleton: false}", ""},
		{"spec: {template: {container: {environment: [A=1, B=2]}}}", "spec.template.container.environment [A=1] → [A=1, B=2] (spec.template.container.environment)"},
		{"spec: {template: {container: {environment: []}}}", "spec.template.container.environment [A=1] → none (spec.template.container.environment)"},
		{"spec: {volumes: [{name: a, path: /b}]}", "spec.volumes[0].path /a → /b (spec.volumes)"},
		{"spec: {template: {container: {health: {port: 81}}}}", "spec.template.container.health.port 80 → 81 (spec.template.container.health.port)"},
		{"spec: {template: {stopTimeout: 1m}}", "spec.template.stopTimeout none → 1m0s (spec.template.stop_timeout)"},
	} {
		d := read(t, "kind: app\nname: web\n"+tt.said)
		var got []string
		for _, c := range d.Changes(have) {
			got = append(got, fmt.Sprintf("%s (%s)", c, c.Mask))
		}
		if all := strings.Join(got, ", "); all != tt.want {
			t.Errorf("%s: %q, want %q", tt.said, all, tt.want)
		}
		merged := proto.CloneOf(have)
		d.Merge(merged)
		if again := d.Changes(merged); len(again) > 0 {
			t.Errorf("%s: still differs after Merge: %v", tt.said, again)
		}
		if len(got) == 0 && !proto.Equal(merged, have) {
			t.Errorf("%s: Merge changed an equal request to %v", tt.said, merged)
		}
	}
}

// A bytes field is plain text in a document.
func TestText(t *testing.T) {
	d := read(t, "kind: machine\nname: a\nspec:\n  cloudInit:\n    userData: |\n      #cloud-config\n      packages: [git]\n")
	want := "#cloud-config\npackages: [git]\n"
	if got := string(d.Request.(*argonv1.Machine).GetSpec().GetCloudInit().GetUserData()); got != want {
		t.Errorf("user data = %q, want %q", got, want)
	}
}

func TestSameNetwork(t *testing.T) {
	d := read(t, "kind: firewall\nname: a\nspec: {from: [{subnet: 192.0.2.7}]}")
	have := &argonv1.FirewallRule{Meta: &argonv1.Meta{Name: "a"}, Spec: &argonv1.FirewallRuleSpec{From: []*argonv1.FirewallPeer{{Kind: &argonv1.FirewallPeer_Subnet{Subnet: "192.0.2.7/32"}}}}}
	if changes := d.Changes(have); len(changes) > 0 {
		t.Errorf("address differs from its normalized form: %v", changes)
	}
}

// Documents are untrusted input.
func FuzzRead(f *testing.F) {
	shop, err := os.ReadFile("../../docs/examples/shop.yaml")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(shop)
	f.Add([]byte("kind: machine\nname: a\nspec: {limits: {diskIops: 5}}\n---\n"))
	f.Fuzz(func(_ *testing.T, data []byte) {
		list, _ := Read("f", data)
		for _, d := range list {
			d.Changes(d.Request)
			d.Merge(schema.New(schema.KindOf(d.Request)))
			schema.References(d.Request)
		}
	})
}
