package attribute

import (
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/argon-cluster/argon/api/schema"
)

// Refresh returns the state for a message. It keeps the prior spelling of each value that still holds.
func (c Codec) Refresh(l List, prior Value, m protoreflect.Message) Object {
	object := Object{}
	for _, a := range l {
		put(object, a.Name, c.refresh(a, field(prior, a.Name), m))
	}
	return object
}

func (c Codec) refresh(a *Attribute, prior Value, m protoreflect.Message) Value {
	switch f, v := a.Field, m.Get(a.Field); {
	case a.Secret:
		return nil
	case prior != nil && a.Immutable && schema.RefersTo(f) == nil:
		return prior // An action may change such a field, as it adds disks to a store. That must not cause a replacement.
	case a.unreadable(), prior != nil && !isObject(f) && c.Satisfies(a, m, prior):
		return prior
	case isObject(f) && f.IsList() && (m.Has(f) || prior != nil):
		list := []Value{}
		for i := range v.List().Len() {
			list = append(list, c.Refresh(a.Children, element(prior, i), v.List().Get(i).Message()))
		}
		return list
	case isObject(f) && (m.Has(f) || prior != nil && schema.MeansUnset(v.Message())):
		return c.Refresh(a.Children, prior, v.Message())
	case m.Has(f):
		return encode(a, v)
	}
	return nil
}

// Import returns the first state of a message that has no configuration yet. Empty fields are not null, because Terraform
// lets a plan keep only a prior value that is not null. The plan can then be empty even if a configuration says "false".
func Import(l List, m protoreflect.Message) Object {
	object := Object{}
	for _, a := range l {
		switch f, v := a.Field, m.Get(a.Field); {
		case a.Secret:
		case isObject(f) && f.IsList():
			list := []Value{}
			for i := range v.List().Len() {
				list = append(list, Import(a.Children, v.List().Get(i).Message()))
			}
			object[a.Name] = list
		case isObject(f) && (m.Has(f) || a.computed() && (a.CreateOnly || schema.MeansUnset(v.Message()))):
			object[a.Name] = Import(a.Children, v.Message())
		case m.Has(f) || !f.HasPresence():
			put(object, a.Name, encode(a, v))
		}
	}
	return object
}

// Satisfies reports whether a field of m has a value, or one that the schema declares equivalent.
func (c Codec) Satisfies(a *Attribute, m protoreflect.Message, want Value) bool {
	f, wanted := a.Field, m.New()
	if HasUnknown(want) || c.decode(a, want, wanted) != nil {
		return false
	}
	return schema.Satisfies(f, m.Get(f), wanted.Get(f)) && (!f.HasOptionalKeyword() || m.Has(f) == wanted.Has(f))
}

// same is like Satisfies, for a value in the state. Null equals the empty value.
func (c Codec) same(a *Attribute, prior, want Value) bool {
	m := dynamicpb.NewMessage(a.Field.ContainingMessage())
	return c.decode(a, prior, m) == nil && c.Satisfies(a, m, want)
}
