package schema

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file handles field masks (google.protobuf.FieldMask), which select the fields that a request
// changes.

// The paths of the fields that clients can write.
const (
	SpecPath       = "spec"
	LabelsPath     = "meta.labels"
	ProtectionPath = "meta.deletion_protection"
)

// Writable returns the mask that replaces every field that clients can write.
func Writable() []string { return []string{SpecPath, LabelsPath, ProtectionPath} }

// MetaFields returns the fields of the meta that clients set: the name and the writable fields.
func MetaFields() []protoreflect.FieldDescriptor {
	all := (*argonv1.Meta)(nil).ProtoReflect().Descriptor().Fields()
	fields := []protoreflect.FieldDescriptor{all.ByTextName("name")}
	for _, path := range Writable() {
		if name, ok := strings.CutPrefix(path, "meta."); ok {
			fields = append(fields, all.ByTextName(name))
		}
	}
	return fields
}

// IsWritable reports whether clients can write the field at a path of a resource.
func IsWritable(path string) bool {
	return slices.Contains(Writable(), path) || strings.HasPrefix(path, SpecPath+".")
}

// PopulatedPaths returns the sorted paths of all populated fields of m. It descends into nested
// messages, except those that represent a single value, such as a timestamp.
func PopulatedPaths(m protoreflect.Message, prefix string) []string {
	var paths []string
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		path := prefix + string(f.Name())
		if isLeafField(f) {
			paths = append(paths, path)
		} else {
			paths = append(paths, PopulatedPaths(v.Message(), path+".")...)
		}
		return true
	})
	slices.Sort(paths)
	return paths
}

// isLeafField reports whether a field is updated as a single value.
func isLeafField(f protoreflect.FieldDescriptor) bool {
	return f.Message() == nil || f.IsList() || f.IsMap() || f.Message().ParentFile().Package() == "google.protobuf"
}

// SetField copies the field at path to m from another message of the same type. If the field is
// unset in from, it is cleared in m.
func SetField(m, from protoreflect.Message, path string) error {
	name, rest, more := strings.Cut(path, ".")
	f := m.Descriptor().Fields().ByName(protoreflect.Name(name))
	switch {
	case f == nil || more && isLeafField(f):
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
