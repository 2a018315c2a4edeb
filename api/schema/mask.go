package schema

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file handles field masks (google.protobuf.FieldMask), which select the fields that a request
// changes.

// The paths of the fields that clients can write.
const (
	SpecPath       = "spec"
	NamePath       = "meta.name"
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
	_, isLabel := LabelKey(path)
	return isLabel || slices.Contains(Writable(), path) || strings.HasPrefix(path, SpecPath+".")
}

// PopulatedPaths returns the sorted paths of all populated fields of m. It descends into nested
// messages, except those that represent a single value, such as a timestamp.
func PopulatedPaths(m protoreflect.Message, prefix string) []string {
	var paths []string
	for f, v := range m.Range {
		path := prefix + string(f.Name())
		if isLeafField(f) {
			paths = append(paths, path)
		} else {
			paths = append(paths, PopulatedPaths(v.Message(), path+".")...)
		}
	}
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

// BackupLabel has the value Replaced on a volume that a restore in place has renamed, to give its name to a new volume.
const BackupLabel, Replaced = "backup", "replaced"

// LabelPath returns the path of one label.
func LabelPath(key string) string { return LabelsPath + "." + key }

// LabelKey is the inverse of LabelPath.
func LabelKey(path string) (key string, ok bool) { return strings.CutPrefix(path, LabelPath("")) }

// At returns the field at a path of m, and its value. The field is nil if m's type has no such field.
func At(m proto.Message, path string) (f protoreflect.FieldDescriptor, v protoreflect.Value) {
	v = protoreflect.ValueOfMessage(m.ProtoReflect())
	for name := range strings.SplitSeq(path, ".") {
		if f != nil && isLeafField(f) {
			return nil, protoreflect.Value{}
		}
		fields := v.Message().Descriptor().Fields()
		if f = cmp.Or(fields.ByTextName(name), fields.ByJSONName(name)); f == nil {
			return nil, protoreflect.Value{}
		}
		v = v.Message().Get(f)
	}
	return f, v
}

// EqualAt reports whether two messages of one type have the same value at a path. An unset message equals an empty one.
func EqualAt(a, b proto.Message, path string) bool {
	f, inA := At(a, path)
	_, inB := At(b, path)
	return f != nil && inA.Equal(inB) && (!f.HasOptionalKeyword() || HasAt(a, path) == HasAt(b, path))
}

// HasAt reports whether the field at a path of m, which must exist, is populated.
func HasAt(m proto.Message, path string) bool {
	f, _ := At(m, path)
	if i := strings.LastIndex(path, "."); i >= 0 {
		_, parent := At(m, path[:i])
		return parent.Message().Has(f)
	}
	return m.ProtoReflect().Has(f)
}

// Matches reports whether the field at a path of m has one of the values. The field must be a scalar, or a list of
// scalars in which any element may match. An enum's value is given by its name or by EnumWord. The error depends only on
// the type of m.
func Matches(m proto.Message, path string, values ...string) (bool, error) {
	f, v := At(m, path)
	if f == nil || f.Message() != nil {
		return false, fmt.Errorf("%s has no field %.80q with a simple value", m.ProtoReflect().Descriptor().Name(), path)
	}
	if f.Enum() != nil {
		var err error
		if values, err = enumNumbers(f.Enum().Values(), values); err != nil {
			return false, fmt.Errorf("%s: %w", path, err)
		}
	}
	for _, value := range values {
		if f.Kind() == protoreflect.BoolKind && value != "true" && value != "false" {
			return false, fmt.Errorf("%s: invalid value %.40q (want true or false)", path, value)
		}
		isNumber := f.Kind() != protoreflect.StringKind && f.Kind() != protoreflect.BoolKind
		if _, err := strconv.ParseFloat(value, 64); isNumber && err != nil {
			return false, fmt.Errorf("%s: invalid value %.40q (want a number without a unit)", path, value)
		}
	}
	if !f.IsList() {
		return slices.Contains(values, v.String()), nil
	}
	for i := range v.List().Len() {
		if slices.Contains(values, v.List().Get(i).String()) {
			return true, nil
		}
	}
	return false, nil
}

func enumNumbers(all protoreflect.EnumValueDescriptors, names []string) (numbers []string, _ error) {
	for n, name := range names {
		for i := range all.Len() {
			if v := all.Get(i); name == string(v.Name()) || name == EnumWord(v) {
				numbers = append(numbers, fmt.Sprint(v.Number()))
			}
		}
		if len(numbers) == n {
			return nil, fmt.Errorf("invalid value %.80q", name)
		}
	}
	return numbers, nil
}
