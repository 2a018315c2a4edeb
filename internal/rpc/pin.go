package rpc

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file pins the objects that a call names (see resource.Pin), and carries pins in client.PinHeader.

// maxHeaderPins limits the pins that are read from one request.
const maxHeaderPins = 64

// pinRequest pins each object that a request names, to the ID in the request's header if there is one.
func pinRequest(ctx context.Context, req any) context.Context {
	perm := permissionFor(callInfo(ctx).Spec().Procedure, req)
	objects := namedObjects(req.(proto.Message), perm)
	if !actsOnProject(perm) { // The caller may have no role in the project.
		objects = slices.DeleteFunc(objects, func(r resource.Object) bool { return catalog.OwnedByProjects(r.Kind) })
	}
	return pinAll(ctx, qualifySnapshots(objects), readPins(callInfo(ctx).RequestHeader()))
}

// pinHeader pins all objects in a header. It is for streams whose first request has yet to arrive.
func pinHeader(ctx context.Context, header http.Header) context.Context {
	ids := readPins(header)
	return pinAll(ctx, slices.Collect(maps.Keys(ids)), ids)
}

// pinAll pins the objects and the project of the call.
func pinAll(ctx context.Context, objects []resource.Object, ids map[resource.Object]string) context.Context {
	for _, r := range append(objects, resource.Object{Kind: catalog.KindProject, Name: resource.ProjectFrom(ctx)}) {
		ctx = resource.Pin(ctx, r.Kind, &argonv1.Meta{Name: r.Name, Id: ids[r]})
	}
	return ctx
}

// namedObjects interprets each string in a request as a name. A pin of an unknown kind has no effect.
func namedObjects(request proto.Message, perm *argonv1.Permission) (objects []resource.Object) {
	if kind, name := schema.Subject(request); perm.GetPerKind() && schema.Kind(kind) != nil {
		if req, ok := request.(*argonv1.CreateResourceRequest); ok {
			snapshot := req.GetResource().GetVolume().GetSpec().GetSnapshot()
			objects = append(objects, resource.Object{Kind: resource.KindSnapshot, Name: snapshot})
			for _, ref := range schema.References(schema.Unwrap(req.GetResource())) {
				objects = append(objects, resource.Object{Kind: catalog.StoredAs(ref.Kind), Name: ref.Name})
			}
		}
		return append(objects[:min(len(objects), maxHeaderPins)], resource.Object{Kind: catalog.StoredAs(kind), Name: name})
	}
	for field, value := range request.ProtoReflect().Range {
		if name, ok := value.Interface().(string); ok {
			objects = append(objects, resource.Object{Kind: kindNamedBy(field, perm), Name: name})
		}
	}
	return objects
}

// kindNamedBy returns the kind that a request field would refer to. By convention, the field is named after
// the kind, or is called "name" if it refers to the RPC's own resource.
func kindNamedBy(field protoreflect.FieldDescriptor, perm *argonv1.Permission) string {
	noun := string(field.Name())
	if noun == "name" {
		noun = namedResource(field.Parent().Name(), perm)
	}
	switch noun {
	case "share":
		return catalog.KindApp
	case "since":
		return resource.KindSnapshot
	case "to_server":
		return catalog.KindServer
	case "target":
		return catalog.KindBackupTarget
	case "policy":
		return catalog.KindBackupPolicy
	}
	return noun
}

// namedResource returns the resource that a request's "name" field refers to. A few RPCs need the permission for
// another resource.
func namedResource(request protoreflect.Name, perm *argonv1.Permission) string {
	switch request {
	case "CheckpointMachineRequest":
		return catalog.KindMachine
	case "RollBackRequest":
		return resource.KindSnapshot
	case "MountShareRequest", "UnmountShareRequest":
		return catalog.KindApp
	}
	return perm.GetResource()
}

// qualifySnapshots combines the names of snapshots with the volumes and machines among the objects.
func qualifySnapshots(objects []resource.Object) (qualified []resource.Object) {
	for _, r := range objects {
		if r.Kind != resource.KindSnapshot {
			qualified = append(qualified, r)
			continue
		}
		for _, owner := range objects {
			if owner.Kind == catalog.KindVolume || owner.Kind == catalog.KindMachine {
				qualified = append(qualified, resource.SnapshotOf(owner, r.Name))
			}
		}
	}
	return qualified
}

func readPins(header http.Header) map[resource.Object]string {
	ids, values := map[resource.Object]string{}, header.Values(client.PinHeader)
	for _, value := range values[:min(len(values), maxHeaderPins)] {
		object, id, _ := strings.Cut(value, "=")
		kind, name, _ := strings.Cut(object, "/")
		ids[resource.Object{Kind: kind, Name: name}] = id
	}
	return ids
}

func writePins(ctx context.Context, header http.Header) {
	for r, id := range resource.PinnedIDs(ctx) {
		header.Add(client.PinHeader, r.Kind+"/"+r.Name+"="+id)
	}
}
