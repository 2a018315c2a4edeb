// Package schema reads the rules that the API's schema declares (rules.proto), and gives uniform access to resources
// of any kind. It holds the reflection that this needs, so that its callers need none. It does no I/O and enforces
// nothing. Its functions are safe for concurrent use.
package schema

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Object is a resource of any kind, or its stored record.
type Object interface {
	proto.Message
	GetMeta() *argonv1.Meta
}

// envelope returns the oneof of argonv1.Resource, which has one field for each kind.
func envelope() protoreflect.OneofDescriptor {
	return (*argonv1.Resource)(nil).ProtoReflect().Descriptor().Oneofs().Get(0)
}

// fieldsByKind maps the name of each kind to its field in the envelope.
var fieldsByKind = sync.OnceValue(func() map[string]protoreflect.FieldDescriptor {
	byKind, fields := map[string]protoreflect.FieldDescriptor{}, envelope().Fields()
	for i := range fields.Len() {
		byKind[KindOfMessage(fields.Get(i).Message()).GetName()] = fields.Get(i)
	}
	return byKind
})

// Kinds returns the sorted names of the kinds that have the standard methods.
func Kinds() []string { return slices.Sorted(maps.Keys(fieldsByKind())) }

// KindsInOrder returns the declarations of all kinds. Each follows the kinds that it refers to.
func KindsInOrder() (kinds []*argonv1.Kind) {
	for i := range envelope().Fields().Len() {
		kinds = append(kinds, KindOfMessage(envelope().Fields().Get(i).Message()))
	}
	return kinds
}

// Kind returns the declaration of the named kind, or nil if there is none.
func Kind(name string) *argonv1.Kind {
	if f := fieldsByKind()[name]; f != nil {
		return KindOfMessage(f.Message())
	}
	return nil
}

// KindOfMessage returns the kind that a message type declares, or nil.
func KindOfMessage(d protoreflect.MessageDescriptor) *argonv1.Kind {
	return proto.GetExtension(d.Options(), argonv1.E_Kind).(*argonv1.Kind)
}

// KindOf returns the name of a resource's kind, or "" if m is not a resource. m may be a nil pointer.
func KindOf(m proto.Message) string { return KindOfMessage(m.ProtoReflect().Descriptor()).GetName() }

// KindFor is like KindOf, for a type.
func KindFor[R Object]() string {
	var none R
	return KindOf(none)
}

// Noun returns the name of a kind as it appears in a sentence.
func Noun(kind string) string { return strings.NewReplacer("-ip", " IP", "-", " ").Replace(kind) }

// New returns an empty resource of a kind, which must exist.
func New(kind string) Object {
	return new(argonv1.Resource).ProtoReflect().NewField(fieldsByKind()[kind]).Message().Interface().(Object)
}

// Wrap puts a resource into the envelope of the standard methods. It panics if r is not a resource.
func Wrap(r Object) *argonv1.Resource {
	wrapped := &argonv1.Resource{}
	wrapped.ProtoReflect().Set(fieldsByKind()[KindOf(r)], protoreflect.ValueOfMessage(r.ProtoReflect()))
	return wrapped
}

// Unwrap returns the resource in an envelope, or nil if the envelope is empty.
func Unwrap(wrapped *argonv1.Resource) Object {
	if f := wrapped.ProtoReflect().WhichOneof(envelope()); f != nil {
		return wrapped.ProtoReflect().Get(f).Message().Interface().(Object)
	}
	return nil
}

// Subject returns the kind and the name in a request of ResourceService. They are empty if the request lacks them.
func Subject(request any) (kind, name string) {
	switch req := request.(type) {
	case interface{ GetResource() *argonv1.Resource }:
		if r := Unwrap(req.GetResource()); r != nil {
			return KindOf(r), r.GetMeta().GetName()
		}
	case interface{ GetKind() string }:
		if named, ok := req.(interface{ GetName() string }); ok {
			name = named.GetName()
		}
		return req.GetKind(), name
	}
	return "", ""
}

// Spec returns the spec of a resource or a record. It returns nil if the type has no spec.
func Spec(m proto.Message) proto.Message {
	r := m.ProtoReflect()
	if f := r.Descriptor().Fields().ByName("spec"); f != nil {
		return r.Get(f).Message().Interface()
	}
	return nil
}

// Fill replaces the meta and the spec of a resource or a record with copies of the arguments, which may be nil
// pointers. It returns r, in which neither field is then nil.
func Fill(r Object, meta *argonv1.Meta, spec proto.Message) Object {
	m := r.ProtoReflect()
	for name, value := range map[protoreflect.Name]proto.Message{"meta": meta, "spec": spec} {
		f := m.Descriptor().Fields().ByName(name)
		m.Clear(f)
		proto.Merge(m.Mutable(f).Message().Interface(), value)
	}
	return r
}

// Permission returns the permission that a request needs, given that of its method. A standard method needs the
// permission of the kind in the request.
func Permission(perm *argonv1.Permission, request any) *argonv1.Permission {
	name, _ := Subject(request)
	kind := Kind(name)
	if !perm.GetPerKind() || kind == nil {
		return perm
	}
	declared := kind.GetWrite()
	if perm.GetVerb() == argonv1.Verb_VERB_READ {
		declared = kind.GetRead()
	}
	perm = proto.CloneOf(perm)
	perm.Resource, perm.Scope, perm.Role = name, declared.GetScope(), declared.GetRole()
	perm.Confined = min(perm.GetConfined(), declared.GetConfined())
	return perm
}

// Pick copies the populated fields of each source to the fields of m that have the same name and type, and returns m.
// A public message thus shows a stored field by declaring it. m shares memory with the sources.
func Pick[M proto.Message](m M, sources ...proto.Message) M {
	to := m.ProtoReflect()
	for _, source := range sources {
		for from, v := range source.ProtoReflect().Range {
			f := to.Descriptor().Fields().ByName(from.Name())
			if f != nil && f.Kind() == from.Kind() && (f.IsMap() || f.Message() == from.Message()) {
				to.Set(f, v)
			}
		}
	}
	return m
}
