// Package attribute maps the fields of Argon's schema to Terraform's attributes, and decides what a plan and a state
// contain. It does no I/O, and names no kind. See docs/decisions/0126.
package attribute

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/api/schema/comments"
)

// Attribute is a field of a resource.
type Attribute struct {
	Name, Description string
	// Path is the field's path in the resource, such as "spec.model.chipset", without list indices.
	Path  string
	Field protoreflect.FieldDescriptor
	// Children holds the fields of a message, unless that message is a single value such as a duration.
	Children List
	Required bool
	// Output is set if the user cannot configure the attribute.
	Output bool
	// Secret attributes are write-only. They are in neither the plan nor the state.
	Secret bool
	// Chosen is set if the cluster chooses a value that the configuration omits, and then keeps it.
	Chosen bool
	// Immutable and CreateOnly attributes can change only by replacement. The API need not return the latter.
	Immutable, CreateOnly bool
}

// List holds the attributes of one message.
type List []*Attribute

// reserved lists the names that Terraform keeps for itself at the top level of a resource.
var reserved = []string{"connection", "count", "depends_on", "for_each", "lifecycle", "provider", "provisioner"}

// Meta returns the attributes for the name and the writable fields of a kind's meta.
func Meta(kind *argonv1.Kind) (list List) {
	for _, f := range schema.MetaFields() {
		a := newAttribute(f, "meta")
		a.Required = a.Name == "name"
		a.Immutable = a.Required && !kind.GetRenamable()
		list = append(list, a)
	}
	return list
}

// Spec returns the attributes for a kind's spec.
func Spec(kind *argonv1.Kind) List {
	spec := schema.Spec(schema.New(kind.GetName())).ProtoReflect().Descriptor()
	list := inputs(kind.GetDocuments(), spec, &Attribute{Path: schema.SpecPath})
	for _, a := range list {
		if slices.Contains(reserved, a.Name) {
			a.Name = TypeName(kind) + "_" + a.Name
		}
	}
	return list
}

// TypeName returns the name of a kind in Terraform, without the provider's prefix.
func TypeName(kind *argonv1.Kind) string { return strings.ReplaceAll(kind.GetName(), "-", "_") }

func newAttribute(f protoreflect.FieldDescriptor, parent string) *Attribute {
	return &Attribute{Name: f.TextName(), Description: comments.Of(f.FullName()), Path: parent + "." + f.TextName(), Field: f}
}

func inputs(rules *argonv1.Documents, d protoreflect.MessageDescriptor, parent *Attribute) (list List) {
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		if schema.IsInputOnly(f) || schema.IsOutputOnly(f) || schema.IsVMOnly(f) && parent.Path != schema.SpecPath {
			continue
		}
		a := newAttribute(f, parent.Path)
		a.Secret, a.Immutable = schema.IsSecret(f), schema.IsImmutable(f)
		a.CreateOnly = parent.CreateOnly || schema.IsCreateOnly(f) || slices.Contains(rules.GetCreateOnly(), a.Path)
		a.Chosen = schema.IsComputed(f) || isPartial(f) || slices.Contains(rules.GetComputed(), a.Path)
		if isObject(f) {
			a.Children = inputs(rules, f.Message(), a)
		}
		list = append(list, a)
	}
	return list
}

// Status returns the attribute for a kind's status.
func Status(kind *argonv1.Kind) *Attribute {
	return output(schema.New(kind.GetName()).ProtoReflect().Descriptor().Fields().ByTextName("status"), "")
}

// Summary returns an object without its nested objects. A plan prints every part of a value that becomes unknown.
func (a *Attribute) Summary() *Attribute {
	summary := *a
	summary.Children = slices.DeleteFunc(slices.Clone(a.Children), func(child *Attribute) bool { return isObject(child.Field) })
	return &summary
}

// output omits the copies of other resources and of specs, such as the instances and the history of an app.
func output(f protoreflect.FieldDescriptor, parent string) *Attribute {
	a := newAttribute(f, parent)
	if a.Output = true; !isObject(f) {
		return a
	}
	for i := range f.Message().Fields().Len() {
		child := f.Message().Fields().Get(i)
		if !schema.IsSecret(child) && (child.Message() == nil || child.Message().Fields().ByTextName(schema.SpecPath) == nil) {
			a.Children = append(a.Children, output(child, a.Path))
		}
	}
	return a
}

func isPartial(f protoreflect.FieldDescriptor) bool {
	return proto.GetExtension(f.Options(), argonv1.E_Equivalence).(*argonv1.Equivalence).GetPartial()
}

// isObject reports whether a field holds one or more messages with attributes of their own.
func isObject(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && !f.IsMap() && f.Message().ParentFile().Package() != "google.protobuf"
}

// isSize reports whether an attribute is a string such as "2GiB".
func (a *Attribute) isSize() bool {
	return !a.Output && a.Field.Kind() == protoreflect.Uint64Kind && strings.Contains(a.Name, "bytes")
}

// IsFirstServer reports whether an attribute only specifies where a machine starts for the first time.
func (a *Attribute) IsFirstServer() bool {
	return a.CreateOnly && schema.IsVMOnly(a.Field) && schema.RefersTo(a.Field).GetKind() == "server"
}

// replaces reports whether a change of an attribute requires a new resource.
func (a *Attribute) replaces() bool {
	return (a.Immutable || a.CreateOnly) && !a.Secret && !a.IsFirstServer()
}

// unreadable reports whether the state must remember an attribute, because the API does not return it.
func (a *Attribute) unreadable() bool { return a.CreateOnly || schema.NamesSecret(a.Field) }

// computed reports whether the provider may supply a value. Terraform forbids that for an object with write-only parts.
func (a *Attribute) computed() bool {
	return a.Output || !a.Required && !List{a}.Contains(func(a *Attribute) bool { return a.Secret })
}

// Contains reports whether an attribute at any depth matches.
func (l List) Contains(matches func(*Attribute) bool) bool {
	return slices.ContainsFunc(l, func(a *Attribute) bool { return matches(a) || a.Children.Contains(matches) })
}
