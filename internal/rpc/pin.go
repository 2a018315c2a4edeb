package rpc

import (
	"context"
	"net/http"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// This file pins the objects that a call names (see ops.Pin), and carries pins in client.PinHeader.

// maxHeaderPins limits the pins that are read from one request.
const maxHeaderPins = 64

// pinRequest pins each object that a request names, to the ID in the request's header if there is one.
func pinRequest(ctx context.Context, req any) context.Context {
	perm := permissionOf(callInfo(ctx).Spec().Procedure)
	if !actsOnProject(perm) {
		return ctx
	}
	m, ids := req.(proto.Message).ProtoReflect(), readPins(callInfo(ctx).RequestHeader())
	for field, value := range m.Range {
		if kind := kindNamedBy(field, perm); catalog.OwnedByProjects(kind) {
			name := value.String()
			ctx = ops.Pin(ctx, kind, &argonv1.Meta{Name: name, Id: ids[ops.Resource{Kind: kind, Name: name}]})
		}
	}
	return ctx
}

// kindNamedBy returns the record kind that a request field would refer to. By convention, the field is
// named after the kind, or is called "name" if it refers to the RPC's own resource.
func kindNamedBy(field protoreflect.FieldDescriptor, perm *argonv1.Permission) string {
	switch {
	case field.Kind() != protoreflect.StringKind || field.IsList():
		return ""
	case field.Name() != "name":
		return string(field.Name())
	case perm.GetResource() == "share":
		return catalog.KindApp
	case perm.GetResource() == "firewall":
		return catalog.KindFirewallRule
	}
	return perm.GetResource()
}

// pinHeader pins all objects in a header. It is for streams whose first request has yet to arrive.
func pinHeader(ctx context.Context, header http.Header) context.Context {
	for r, id := range readPins(header) {
		ctx = ops.Pin(ctx, r.Kind, &argonv1.Meta{Name: r.Name, Id: id})
	}
	return ctx
}

func readPins(header http.Header) map[ops.Resource]string {
	ids, values := map[ops.Resource]string{}, header.Values(client.PinHeader)
	for _, value := range values[:min(len(values), maxHeaderPins)] {
		object, id, _ := strings.Cut(value, "=")
		kind, name, _ := strings.Cut(object, "/")
		ids[ops.Resource{Kind: kind, Name: name}] = id
	}
	return ids
}

func writePins(ctx context.Context, header http.Header) {
	for r, id := range ops.PinnedIDs(ctx) {
		header.Add(client.PinHeader, r.Kind+"/"+r.Name+"="+id)
	}
}
