package rpc

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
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

// expandStandardCall lets a test name a standard method as the audit log does, as in "CreateNetwork", with the name and
// the spec at the top level of the request. It returns other calls unchanged.
func expandStandardCall(method, request string) (string, string) {
	for _, kind := range schema.Kinds() {
		pattern := fmt.Sprintf("^(Get|List|Create|Update|Delete)%s(s?)$", proto.MessageName(schema.New(kind)).Name())
		match := regexp.MustCompile(pattern).FindStringSubmatch(method)
		var fields map[string]any
		if match == nil || json.Unmarshal([]byte(request), &fields) != nil {
			continue
		}
		if verb := match[1]; verb == "Create" || verb == "Update" {
			r := map[string]any{"meta": map[string]any{"name": fields["name"]}, "spec": fields["spec"]}
			fields["resource"] = map[string]any{strings.ReplaceAll(kind, "-", "_"): r}
			delete(fields, "name")
			delete(fields, "spec")
		} else {
			fields["kind"] = kind
		}
		expanded, _ := json.Marshal(fields)
		return match[1] + "Resource" + match[2], string(expanded)
	}
	return method, request
}
