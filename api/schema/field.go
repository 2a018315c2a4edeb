package schema

import (
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// IsComputed reports whether the cluster chooses the value of a field that the client leaves empty.
func IsComputed(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_Computed).(bool)
}

// IsImmutable reports whether a field keeps the value that it had at the creation of its resource.
func IsImmutable(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_Immutable).(bool)
}

// IsSecret reports whether a field can be written but not read.
func IsSecret(f protoreflect.FieldDescriptor) bool {
	return f.Options().(*descriptorpb.FieldOptions).GetDebugRedact()
}

// IsCreateOnly reports whether a field directs the creation of a resource.
func IsCreateOnly(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_CreateOnly).(bool)
}

// NeedsStop reports whether a field can be changed only while its workload is stopped.
func NeedsStop(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_NeedsStop).(bool)
}

// IsVMOnly reports whether a field of a machine's spec does not apply to the instances of an app.
func IsVMOnly(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_VmOnly).(bool)
}

// NamesSecret reports whether a field names a secret whose value is copied to another field. See Field.SecretTarget.
func NamesSecret(f protoreflect.FieldDescriptor) bool { return secretFor(f) != "" }

func secretFor(f protoreflect.FieldDescriptor) string {
	return proto.GetExtension(f.Options(), argonv1.E_SecretFor).(string)
}

// IsInputOnly reports whether a field directs one write, and is not stored.
func IsInputOnly(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_InputOnly).(bool)
}

// IsOutputOnly reports whether only the cluster sets a field of a spec.
func IsOutputOnly(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_OutputOnly).(bool)
}

// HostAccess returns the grant that the members of a project need to set a field, or 0.
func HostAccess(f protoreflect.FieldDescriptor) argonv1.HostAccess {
	return proto.GetExtension(f.Options(), argonv1.E_NeedsHostAccess).(argonv1.HostAccess)
}

// RefersTo returns the declaration of a reference, or nil for another field.
func RefersTo(f protoreflect.FieldDescriptor) *argonv1.Reference {
	return proto.GetExtension(f.Options(), argonv1.E_RefersTo).(*argonv1.Reference)
}

// Field is a field in a spec that a mask can name.
type Field struct {
	protoreflect.FieldDescriptor
	// Path starts with "spec.".
	Path string
	// parents lead from the spec to the message that has the field.
	parents []protoreflect.FieldDescriptor
}

// Fields returns the fields in the spec of r that have a matching option. It does not look into
// lists and maps.
func Fields(r proto.Message, matches func(protoreflect.FieldDescriptor) bool) (found []Field) {
	if Spec(r) == nil {
		return nil
	}
	spec := Spec(r).ProtoReflect().Descriptor()
	all, ok := withOptions.Load(spec)
	if !ok {
		all, _ = withOptions.LoadOrStore(spec, fieldsWithOptions(spec, SpecPath, nil))
	}
	for _, f := range all.([]Field) {
		if matches(f.FieldDescriptor) {
			found = append(found, f)
		}
	}
	return found
}

// withOptions memoizes fieldsWithOptions by the type of the spec, because a list calls Fields for each resource.
var withOptions sync.Map

func fieldsWithOptions(d protoreflect.MessageDescriptor, path string, parents []protoreflect.FieldDescriptor) (all []Field) {
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		if proto.Size(f.Options()) > 0 {
			all = append(all, Field{f, path + "." + f.TextName(), parents})
		}
		if !isLeafField(f) {
			all = append(all, fieldsWithOptions(f.Message(), path+"."+f.TextName(), append(slices.Clip(parents), f))...)
		}
	}
	return all
}

// in returns the message of r that has the field. The message is invalid if r lacks it.
func (f Field) in(r Object) protoreflect.Message {
	m := Spec(r).ProtoReflect()
	for _, parent := range f.parents {
		m = m.Get(parent).Message()
	}
	return m
}

// SecretTarget returns the field that gets the value of the secret which f names.
func (f Field) SecretTarget() Field {
	name := secretFor(f)
	return Field{f.ContainingMessage().Fields().ByTextName(name), strings.TrimSuffix(f.Path, f.TextName()) + name, f.parents}
}

// Text returns the value of a scalar field in r.
func (f Field) Text(r Object) string { return f.in(r).Get(f.FieldDescriptor).String() }

// SetText sets a string field. r must have the message that contains the field.
func (f Field) SetText(r Object, text string) {
	f.in(r).Set(f.FieldDescriptor, protoreflect.ValueOfString(text))
}

// IsSet reports whether the field is populated in r.
func (f Field) IsSet(r Object) bool { return f.in(r).Has(f.FieldDescriptor) }

// Equal reports whether the field has the same value in a and b.
func (f Field) Equal(a, b Object) bool {
	return f.in(a).Get(f.FieldDescriptor).Equal(f.in(b).Get(f.FieldDescriptor))
}

// Clear unsets the field in r.
func (f Field) Clear(r Object) {
	if f.IsSet(r) {
		f.in(r).Clear(f.FieldDescriptor)
	}
}

// Inherit copies the field from another object, if r has the message that contains the field but leaves it unset.
func (f Field) Inherit(r, from Object) {
	if f.in(r).IsValid() && !f.IsSet(r) && f.IsSet(from) {
		f.in(r).Set(f.FieldDescriptor, f.in(proto.CloneOf(from)).Get(f.FieldDescriptor))
	}
}

// EnumWord returns the short form of an enum value, such as "allow".
func EnumWord(v protoreflect.EnumValueDescriptor) string {
	if word := proto.GetExtension(v.Options(), argonv1.E_Word).(string); word != "" {
		return word
	}
	zero := v.Parent().(protoreflect.EnumDescriptor).Values().ByNumber(0)
	common := strings.TrimSuffix(string(zero.Name()), "UNSPECIFIED")
	return strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(string(v.Name()), common), "_", "-"))
}
