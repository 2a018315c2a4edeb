package rpc

import (
	"slices"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestEveryRPCDeclaresAPermission(t *testing.T) {
	for procedure := range procedures() {
		perm := permissionOf(procedure)
		if perm == nil {
			t.Errorf("%s needs `option (permission)` with a resource, a verb and an audience", procedure)
			continue
		}
		if perm.GetConfined() != argonv1.ConfinedAccess_CONFINED_ACCESS_ASSIGNED {
			continue
		}
		name := perm.GetNameField() + perm.GetIdField()
		if f := methodOf(procedure).Input().Fields().ByName(protoreflect.Name(name)); f == nil || f.Kind() != protoreflect.StringKind || f.IsList() {
			t.Errorf("%s: the object field %q is not a string field of the request", procedure, name)
		}
		if !slices.Contains([]string{"machine", "volume", "image"}, perm.GetResource()) {
			t.Errorf("%s: resource %q cannot be assigned to a server", procedure, perm.GetResource())
		}
	}
}

func TestUndeclaredProcedureIsDenied(t *testing.T) {
	api := New(&fakeLocal{}, nil)
	ctx := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Admin})
	for _, procedure := range []string{"/argon.v1.MachineService/GetEverything", "/argon.v1.Machine/meta", ""} {
		wantError(t, api.authorize(ctx, procedure), connect.CodePermissionDenied, "declares no permission")
	}
}
