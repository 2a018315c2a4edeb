// Package reference finds and rewrites the references between resources in documents and backups.
package reference

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
)

// Reference is a reference from a request to another resource.
type Reference struct {
	Kind, Name, Field string
}

// AppImage is the kind of a reference to a container image, which may also name a file or a tag in a registry.
const AppImage = "app image"

// All returns the resources that a request refers to.
func All(m proto.Message) (list []Reference) {
	walk(m.ProtoReflect(), "", func(r Reference, _ func(string)) { list = append(list, r) })
	return list
}

// Rename replaces each resource reference in a request with the value that the "names" function
// returns for it. For example, it can turn IDs into names.
func Rename(m proto.Message, names func(Reference) string) {
	walk(m.ProtoReflect(), "", func(r Reference, set func(string)) { set(names(r)) })
}

func walk(m protoreflect.Message, path string, found func(r Reference, set func(string))) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		kind, refers := schema.RefersTo(f).GetKind(), schema.RefersTo(f) != nil
		if f.FullName() == "argon.v1.Container.image_id" {
			kind = AppImage
		}
		at := path + f.JSONName()
		switch {
		case refers && f.IsList():
			for i := range v.List().Len() {
				found(Reference{kind, v.List().Get(i).String(), at}, func(s string) { v.List().Set(i, protoreflect.ValueOfString(s)) })
			}
		case refers:
			found(Reference{kind, v.String(), at}, func(s string) { m.Set(f, protoreflect.ValueOfString(s)) })
		case f.Message() == nil || f.IsMap() || f.Name() == "status":
		case f.IsList():
			for i := range v.List().Len() {
				walk(v.List().Get(i).Message(), at+".", found)
			}
		default:
			walk(v.Message(), at+".", found)
		}
		return true
	})
}
