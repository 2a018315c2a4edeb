package schema

import (
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Reference is the name of another resource in a spec.
type Reference struct {
	Kind, Name string
	OnDelete   argonv1.OnDelete
	// ByID is set if records hold the target's ID in place of its name.
	ByID bool
}

// References returns the references in the spec of a resource or a record, in the order of their fields.
func References(m proto.Message) (refs []Reference) {
	RewriteReferences(m, func(ref Reference) string {
		refs = append(refs, ref)
		return ref.Name
	})
	return refs
}

// RewriteReferences replaces the name in each reference of a spec. It does not write to m if no name changes.
func RewriteReferences(m proto.Message, newName func(Reference) string) {
	if spec := Spec(m); spec != nil {
		rewriteReferences(spec.ProtoReflect(), newName)
	}
}

func rewriteReferences(m protoreflect.Message, newName func(Reference) string) {
	for _, f := range referringFields(m.Descriptor()) {
		switch {
		case !m.Has(f.field):
		case f.field.IsList():
			list := m.Get(f.field).List()
			for i := range list.Len() {
				if v, changed := f.rewrite(list.Get(i), newName); changed {
					list.Set(i, v)
				}
			}
		default:
			if v, changed := f.rewrite(m.Get(f.field), newName); changed {
				m.Set(f.field, v)
			}
		}
	}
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
			if !f.contains(list.Get(i), matches) {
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

func (f referringField) rewrite(v protoreflect.Value, newName func(Reference) string) (protoreflect.Value, bool) {
	if f.target == nil {
		rewriteReferences(v.Message(), newName)
		return v, false
	}
	name := newName(Reference{f.target.GetKind(), v.String(), f.target.GetOnDelete(), f.target.GetById()})
	return protoreflect.ValueOfString(name), name != v.String()
}

func (f referringField) contains(v protoreflect.Value, matches func(Reference) bool) (found bool) {
	f.rewrite(v, func(ref Reference) string {
		found = found || matches(ref)
		return ref.Name
	})
	return found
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
		target := RefersTo(f)
		if target != nil || f.Message() != nil && len(referringFields(f.Message())) > 0 {
			fields = append(fields, referringField{f, target})
		}
	}
	referring.Store(d, fields)
	return fields
}

// ByKind reports whether the rules of the kinds handle the reference, in place of the generic write path.
func (r Reference) ByKind() bool { return r.OnDelete == argonv1.OnDelete_ON_DELETE_BY_KIND }
