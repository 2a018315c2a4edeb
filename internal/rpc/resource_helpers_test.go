package rpc

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

func createResource[R schema.Object](w *fixture, name string, spec proto.Message) (R, error) {
	r := schema.Fill(schema.New(schema.KindFor[R]()), &argonv1.Meta{Name: name}, spec).(R)
	r, _, err := client.Create(w.t.Context(), w.client, r)
	return r, err
}

// updateSpec takes paths within the spec.
func updateSpec[R schema.Object](w *fixture, name string, revision int64, spec proto.Message, paths ...string) (R, error) {
	for i := range paths {
		paths[i] = "spec." + paths[i]
	}
	r := schema.Fill(schema.New(schema.KindFor[R]()), &argonv1.Meta{Name: name, Revision: revision}, spec).(R)
	r, _, err := client.Update(w.t.Context(), w.client, r, paths...)
	return r, err
}

// expandStandardCall lets a test name a standard method as the audit log does, as in "CreateNetwork", with the fields of
// the meta and the spec at the top level of the request. It returns other calls unchanged.
func expandStandardCall(method, request string) (string, string) {
	for _, kind := range schema.Kinds() {
		pattern := fmt.Sprintf("^(Get|List|Create|Update|Delete)%s(s?)$", proto.MessageName(schema.New(kind)).Name())
		match := regexp.MustCompile(pattern).FindStringSubmatch(method)
		var fields map[string]any
		if match == nil || json.Unmarshal([]byte(request), &fields) != nil {
			continue
		}
		if verb := match[1]; verb == "Create" || verb == "Update" {
			meta, spec := map[string]any{}, map[string]any{}
			for key, value := range fields {
				switch key {
				case "updateMask", "requestId", "validateOnly", "newName":
					continue
				case "name", "labels", "deletionProtection", "revision":
					meta[key] = value
				case "spec":
					maps.Copy(spec, value.(map[string]any))
				default:
					spec[key] = value
				}
				delete(fields, key)
			}
			fields["resource"] = map[string]any{strings.ReplaceAll(kind, "-", "_"): map[string]any{"meta": meta, "spec": spec}}
		} else {
			fields["kind"] = kind
		}
		expanded, _ := json.Marshal(fields)
		return match[1] + "Resource" + match[2], string(expanded)
	}
	return method, request
}

func (w *fixture) create(r schema.Object) (*argonv1.CreateResourceResponse, error) {
	return w.client.Resources.CreateResource(w.t.Context(), client.CreateRequest(r))
}

func (w *fixture) remove(req *argonv1.DeleteResourceRequest) (*argonv1.DeleteResourceResponse, error) {
	return w.client.Resources.DeleteResource(w.t.Context(), req)
}

// merged returns more, with the fields of base added.
func merged[M proto.Message](base, more M) M {
	proto.Merge(more, base)
	return more
}

// stored returns the current record of a machine, or nil.
func (w *fixture) stored(m *argonv1.Machine) *catalogv1.Machine {
	r, _ := w.store.Machines.Get(w.t.Context(), m.GetMeta().GetId())
	return r
}

func (w *fixture) storedApp(app *argonv1.App) *catalogv1.App {
	r, _ := w.store.Apps.Get(w.t.Context(), app.GetMeta().GetId())
	return r
}

// attach adds a volume to the disks of a machine.
func (a actor) attach(machine, volume string) {
	a.t.Helper()
	res := &argonv1.GetResourceResponse{}
	if err := protojson.Unmarshal([]byte(a.ok("GetMachine", `{"name": %q}`, machine)), res); err != nil {
		a.t.Fatal(err)
	}
	disks, _ := json.Marshal(append(res.GetResource().GetMachine().GetSpec().GetVolumeIds(), volume))
	a.ok("UpdateMachine", `{"name": %q, "volumeIds": %s}`, machine, disks)
}

// keylessInstances is a backend on which no app has keys.
type keylessInstances struct{ resource.Instances }

func (keylessInstances) ForgetApp(context.Context, string) error { return nil }
