package ops

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Field masks (google.protobuf.FieldMask) say which fields of a message a request
// changes.

// PopulatedPaths are the paths of all fields that a message has a value in. Those of a message
// in it are named one by one, but for those that are one value, such as a time.
func PopulatedPaths(m protoreflect.Message, prefix string) []string {
	var paths []string
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		path := prefix + string(f.Name())
		if whole(f) {
			paths = append(paths, path)
		} else {
			paths = append(paths, PopulatedPaths(v.Message(), path+".")...)
		}
		return true
	})
	slices.Sort(paths)
	return paths
}

// whole reports whether a field is one value to who changes it.
func whole(f protoreflect.FieldDescriptor) bool {
	return f.Message() == nil || f.IsList() || f.IsMap() || f.Message().ParentFile().Package() == "google.protobuf"
}

// SetField gives a message the value that another one of its kind has at a path; where
// that has none, the field has none either.
func SetField(m, from protoreflect.Message, path string) error {
	name, rest, more := strings.Cut(path, ".")
	f := m.Descriptor().Fields().ByName(protoreflect.Name(name))
	switch {
	case f == nil || more && whole(f):
		return fmt.Errorf("%s has no field %q", m.Descriptor().Name(), path)
	case more:
		return SetField(m.Mutable(f).Message(), from.Get(f).Message(), rest)
	case from.Has(f):
		m.Set(f, from.Get(f))
	default:
		m.Clear(f)
	}
	return nil
}
