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
	// Field is the path of the reference with JSON names, and without list indices.
	Field string
}

// References returns the references in the spec of a resource or a record, in the order of their fields.
func References(m proto.Message) []Reference { return collectReferences(m, referringFieldsOf(m)) }

// IndexedReferences returns a function that is like References for the messages of m's type, but omits the references
// that are ByKind. It is faster, because every server calls it for each record that it receives.
func IndexedReferences(m proto.Message) func(proto.Message) []Reference {
	fields := referringSpec(m, func(ref Reference) bool { return !ref.ByKind() })
	return func(m proto.Message) []Reference { return collectReferences(m, fields) }
}

func collectReferences(m proto.Message, fields []referringField) (refs []Reference) {
	rewriteReferences(m.ProtoReflect(), fields, func(ref Reference) string {
		refs = append(refs, ref)
		return ref.Name
	})
	return refs
}

// RewriteReferences replaces the name in each reference of a spec. It does not write to m if no name changes.
func RewriteReferences(m proto.Message, newName func(Reference) string) {
	rewriteReferences(m.ProtoReflect(), referringFieldsOf(m), newName)
}

func rewriteReferences(m protoreflect.Message, fields []referringField, newName func(Reference) string) {
	for i := range fields {
		switch f := &fields[i]; {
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
	for _, f := range referringFields(spec.Descriptor(), SpecPath, isAny) {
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

// referringField is a reference, or a message that contains references.
type referringField struct {
	field protoreflect.FieldDescriptor
	// Either ref, which has no name, or inside is set.
	ref    Reference
	inside []referringField
}

func (f *referringField) rewrite(v protoreflect.Value, newName func(Reference) string) (protoreflect.Value, bool) {
	if f.inside != nil {
		rewriteReferences(v.Message(), f.inside, newName)
		return v, false
	}
	ref := f.ref
	ref.Name = v.String()
	name := newName(ref)
	return protoreflect.ValueOfString(name), name != v.String()
}

func (f *referringField) contains(v protoreflect.Value, matches func(Reference) bool) (found bool) {
	f.rewrite(v, func(ref Reference) string {
		found = found || matches(ref)
		return ref.Name
	})
	return found
}

// referring memoizes referringFieldsOf by type, because a list needs the references of each resource.
var referring sync.Map

func referringFieldsOf(m proto.Message) []referringField {
	fields, ok := referring.Load(m.ProtoReflect().Descriptor())
	if !ok {
		fields, _ = referring.LoadOrStore(m.ProtoReflect().Descriptor(), referringSpec(m, isAny))
	}
	return fields.([]referringField)
}

func isAny(Reference) bool { return true }

// referringSpec returns the spec field of m's type, if it can contain a matching reference.
func referringSpec(m proto.Message, matches func(Reference) bool) []referringField {
	if f := m.ProtoReflect().Descriptor().Fields().ByName(SpecPath); f != nil {
		if inside := referringFields(f.Message(), SpecPath, matches); inside != nil {
			return []referringField{{field: f, inside: inside}}
		}
	}
	return nil
}

// referringFields returns the fields of a message type that contain a matching reference. The type must not be recursive.
func referringFields(d protoreflect.MessageDescriptor, path string, matches func(Reference) bool) (fields []referringField) {
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		to, at := RefersTo(f), path+"."+f.JSONName()
		ref := Reference{Kind: to.GetKind(), OnDelete: to.GetOnDelete(), ByID: to.GetById(), Field: at}
		if to != nil && matches(ref) {
			fields = append(fields, referringField{field: f, ref: ref})
		} else if f.Message() != nil {
			if inside := referringFields(f.Message(), at, matches); inside != nil {
				fields = append(fields, referringField{field: f, inside: inside})
			}
		}
	}
	return fields
}

// ByKind reports whether the rules of the kinds handle the reference, in place of the generic write path.
func (r Reference) ByKind() bool { return r.OnDelete == argonv1.OnDelete_ON_DELETE_BY_KIND }
