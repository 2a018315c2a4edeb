package attribute

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
)

// codec knows one network, whose ID is N.
var codec = Codec{NameOf: func(_, ref string) string { return strings.Replace(ref, "N", "office", 1) }}

// parse reads a value in JSON, in which "?" is unknown.
func parse(t *testing.T, text string) Value {
	t.Helper()
	var convert func(v any) Value
	convert = func(v any) Value {
		switch v := v.(type) {
		case float64:
			return Number(fmt.Sprint(v))
		case []any:
			for i := range v {
				v[i] = convert(v[i])
			}
		case map[string]any:
			for key := range v {
				v[key] = convert(v[key])
			}
		case string:
			if v == "?" {
				return Unknown{}
			}
		}
		return v
	}
	var v any
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatal(err)
	}
	return convert(v)
}

func specOf(t *testing.T, kind, text string) protoreflect.Message {
	t.Helper()
	spec := schema.Spec(schema.New(kind)).ProtoReflect().New()
	if err := prototext.Unmarshal([]byte(text), spec.Interface()); err != nil {
		t.Fatal(err)
	}
	return spec
}

func TestReplacements(t *testing.T) {
	for _, tc := range []struct {
		name, kind, prior, config, want string
		imported                        bool
	}{
		{name: "larger disk", kind: "machine", prior: `{"disk_bytes": "1GiB"}`, config: `{"disk_bytes": "2GiB"}`},
		{name: "other image", kind: "machine", prior: `{"image": "a"}`, config: `{"image": "b"}`, want: "image"},
		{name: "unknown image", kind: "machine", prior: `{"image": "a"}`, config: `{"image": "?"}`, want: "image"},
		{name: "omitted image", kind: "machine", prior: `{"image": "a"}`, config: `{}`},
		{name: "added server", kind: "machine", prior: `{}`, config: `{"on": "s1"}`},
		{name: "server after import", kind: "machine", prior: `{"on": ""}`, config: `{"on": "s1"}`, imported: true},
		{name: "image after import", kind: "machine", prior: `{"image": "a"}`, config: `{"image": "b"}`, imported: true, want: "image"},
		{name: "ID for a name", kind: "share", prior: `{"network_id": "office"}`, config: `{"network_id": "N"}`},
		{name: "omitted choice", kind: "network", prior: `{"overlay": {"subnets": ["10.0.0.0/8"]}}`, config: `{}`},
		{name: "omitted flag", kind: "network", prior: `{"overlay": {"isolated": true}}`, config: `{}`, want: "overlay.isolated"},
		{name: "explicit default", kind: "network", prior: `{}`, config: `{"overlay": {"isolated": false}}`},
		{name: "other notation", kind: "floating-ip", prior: `{"ips": ["2001:db8::1"]}`, config: `{"ips": ["2001:DB8:0::1"]}`},
	} {
		versions := Versions{Prior: parse(t, tc.prior), Config: parse(t, tc.config)}
		got := Planner{Codec: codec, Imported: tc.imported}.Replacements(Spec(schema.Kind(tc.kind)), versions, path.Empty())
		if got.String() != "["+tc.want+"]" {
			t.Errorf("%s: got %v, want [%s]", tc.name, got, tc.want)
		}
	}
}

func TestRefresh(t *testing.T) {
	for _, tc := range []struct{ kind, prior, live, want string }{
		{"machine", `{"memory_bytes": "1024M", "stop_timeout": "60s"}`, `memory_bytes: 1073741824 stop_timeout {seconds: 60}`, ""},
		{"machine", `{"on": "s1", "stopped": false, "ports": []}`, ``, ""},
		{"machine", `{"networks": [{"network_id": "N"}]}`, `networks {network_id: "office"}`, ""},
		{"machine", `{"cpus": 1, "cd": "a"}`, `cpus: 2 stopped: true`, `{"cpus": 2, "stopped": true}`},
		{"store", `{"disks": ["s1:/dev/a"]}`, `disks: ["s1:/dev/a", "s2:/dev/a"]`, ""},
	} {
		want := tc.want
		if want == "" {
			want = tc.prior
		}
		got := codec.Refresh(Spec(schema.Kind(tc.kind)), parse(t, tc.prior), specOf(t, tc.kind, tc.live))
		if !reflect.DeepEqual(got, parse(t, want)) {
			t.Errorf("%s after %s: got %v, want %s", tc.live, tc.prior, got, want)
		}
	}
}

// A new field with a type that the codec lacks must fail here, and not in a user's plan.
func TestEveryFieldSurvivesEncoding(t *testing.T) {
	for _, kind := range schema.KindsInOrder() {
		list, spec := Spec(kind), specOf(t, kind.GetName(), "")
		var check func(l List, m protoreflect.Message)
		check = func(l List, m protoreflect.Message) {
			for _, a := range l {
				empty := m.NewField(a.Field)
				switch {
				case a.Field.IsList() && isObject(a.Field):
					check(a.Children, empty.List().NewElement().Message())
				case isObject(a.Field):
					check(a.Children, empty.Message())
				case a.Field.IsList() && a.Field.Enum() == nil:
					empty.List().Append(empty.List().NewElement())
				}
				if v := encode(a, empty); v != nil && codec.decode(a, v, m.New()) != nil {
					t.Errorf("%s of %s: cannot decode %v", a.Path, kind.GetName(), v)
				}
			}
		}
		check(list, spec)
	}
}
