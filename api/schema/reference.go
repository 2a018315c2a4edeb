package schema

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Reference is the name of another resource in a spec.
type Reference struct {
	Kind, Name string
	OnDelete   argonv1.OnDelete
}

// References returns the references in the spec of a resource or a record, in the order of their fields.
func References(m proto.Message) []Reference {
	if spec := Spec(m); spec != nil {
		return appendReferences(nil, spec.ProtoReflect())
	}
	return nil
}

func appendReferences(refs []Reference, m protoreflect.Message) []Reference {
	for _, f := range referringFields(m.Descriptor()) {
		switch {
		case !m.Has(f.field):
		case f.field.IsList():
			list := m.Get(f.field).List()
			for i := range list.Len() {
				refs = f.appendValue(refs, list.Get(i))
			}
		default:
			refs = f.appendValue(refs, m.Get(f.field))
		}
	}
	return refs
}

// DropReferences removes the elements that hold a matching reference from the lists at the top level of a spec.
func DropReferences(m proto.Message, matches func(Reference) bool) {
	spec := Spec(m).ProtoReflect()
	for _, f := range referringFields(spec.Descriptor()) {
		if !f.field.IsList() || !spec.Has(f.field) {
			continue
		}
		list, kept := spec.Mutable(f.field).List(), 0
		for i := range list.Len() {
			if !slices.ContainsFunc(f.appendValue(nil, list.Get(i)), matches) {
				list.Set(kept, list.Get(i))
				kept++
			}
		}
		list.Truncate(kept)
	}
}

// referringField is a reference, or a message that contains references. In the second case, target is nil.
type referringField struct {
	field  protoreflect.FieldDescriptor
	target *argonv1.Reference
}

func (f referringField) appendValue(refs []Reference, v protoreflect.Value) []Reference {
	if f.target == nil {
		return appendReferences(refs, v.Message())
	}
	return append(refs, Reference{Kind: f.target.GetKind(), Name: v.String(), OnDelete: f.target.GetOnDelete()})
}

// referring memoizes referringFields, because every server indexes the references of each record that it receives.
var referring sync.Map

// referringFields returns the fields of a message type that contain a reference. The type must not be recursive.
func referringFields(d protoreflect.MessageDescriptor) (fields []referringField) {
	if known, ok := referring.Load(d); ok {
		return known.([]referringField)
	}
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		target := proto.GetExtension(f.Options(), argonv1.E_RefersTo).(*argonv1.Reference)
		if target != nil || f.Message() != nil && len(referringFields(f.Message())) > 0 {
			fields = append(fields, referringField{f, target})
		}
	}
	referring.Store(d, fields)
	return fields
}
