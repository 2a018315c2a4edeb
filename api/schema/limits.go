package schema

import (
	"fmt"
	"strings"

	"buf.build/gen/go/bufbuild/protovalidate/protocolbuffers/go/buf/validate"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Limits returns the validation rules of a field, or nil.
func Limits(f protoreflect.FieldDescriptor) *validate.FieldRules {
	return proto.GetExtension(f.Options(), validate.E_Field).(*validate.FieldRules)
}

// LimitsAt returns the validation rules of the field at a path of m, which must exist.
func LimitsAt(m proto.Message, path string) *validate.FieldRules {
	f, _ := At(m, path)
	return Limits(f)
}

// IsEmpty reports whether a field is unset. A duration of 0 counts as unset if the field's minimum is positive.
func IsEmpty(m protoreflect.Message, f protoreflect.FieldDescriptor) bool {
	isPositive := Limits(f).GetDuration().GetGte().AsDuration() > 0
	return !m.Has(f) || isPositive && proto.Size(m.Get(f).Message().Interface()) == 0
}

// Range describes the valid values of a number or a duration, as in "16 MiB to 1.0 TiB". It returns "" without limits.
func Range(f protoreflect.FieldDescriptor) string {
	all := Limits(f).ProtoReflect()
	typed := all.WhichOneof(all.Descriptor().Oneofs().ByName("type"))
	if typed == nil {
		return ""
	}
	bounds := map[protoreflect.Name]string{}
	for rule, value := range all.Get(typed).Message().Range {
		bounds[rule.Name()] = FormatValue(f, value)
	}
	switch least, most := bounds["gte"], bounds["lte"]; {
	case least != "" && most != "":
		return least + " to " + most
	case least != "":
		return "at least " + least
	case most != "":
		return "at most " + most
	}
	return ""
}

// FormatValue formats a scalar or a duration with the unit of its field.
func FormatValue(f protoreflect.FieldDescriptor, v protoreflect.Value) string {
	if m, ok := v.Interface().(protoreflect.Message); ok {
		if d, ok := m.Interface().(*durationpb.Duration); ok {
			return d.AsDuration().String()
		}
	}
	if n, ok := v.Interface().(uint64); ok && strings.Contains(f.TextName(), "bytes") {
		return humanize.IBytes(n)
	}
	return v.String()
}

// SetDefaults fills in the empty fields of a spec that declare a default. It returns the spec.
func SetDefaults[S proto.Message](spec S) S {
	m := spec.ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		text := proto.GetExtension(f.Options(), argonv1.E_DefaultValue).(string)
		if text == "" {
			continue
		}
		defaults := m.New()
		if err := prototext.Unmarshal([]byte(f.TextName()+": "+text), defaults.Interface()); err != nil {
			panic(fmt.Sprintf("parse the default of %s: %v", f.FullName(), err)) // Any test of the kind gets here.
		}
		fillEmpty(m, defaults)
	}
	return spec
}

func fillEmpty(m, defaults protoreflect.Message) {
	for f, v := range defaults.Range {
		if !isLeafField(f) {
			fillEmpty(m.Mutable(f).Message(), v.Message())
		} else if IsEmpty(m, f) {
			m.Set(f, v)
		}
	}
}
