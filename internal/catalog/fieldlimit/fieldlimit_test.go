package fieldlimit

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// invalidValue returns a value that the field must not hold, if its type has one.
func invalidValue(field protoreflect.FieldDescriptor) (protoreflect.Value, bool) {
	switch field.Kind() {
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(strings.Repeat("x", MaxLongString+1)), true
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(9999), true
	case protoreflect.MessageKind:
		m := dynamicpb.NewMessage(field.Message())
		m.SetUnknown([]byte("\xb8\x3e\x01"))
		return protoreflect.ValueOfMessage(m), true
	}
	return protoreflect.Value{}, false
}

// violations returns messages in which only the given field is invalid.
func violations(field protoreflect.FieldDescriptor) (all []proto.Message) {
	next := func() *dynamicpb.Message {
		m := dynamicpb.NewMessage(field.ContainingMessage())
		all = append(all, m)
		return m
	}
	switch bad, ok := invalidValue(field); {
	case field.IsMap():
		if key, ok := invalidValue(field.MapKey()); ok {
			entries := next().Mutable(field).Map()
			entries.Set(key.MapKey(), entries.NewValue())
		}
		if value, ok := invalidValue(field.MapValue()); ok {
			next().Mutable(field).Map().Set(field.MapKey().Default().MapKey(), value)
		}
	case field.IsList():
		for list := next().Mutable(field).List(); list.Len() <= MaxList; {
			list.Append(list.NewElement())
		}
		if ok {
			next().Mutable(field).List().Append(bad)
		}
	case ok:
		next().Set(field, bad)
	}
	return all
}

func TestEveryFieldIsChecked(t *testing.T) {
	for message := range protoregistry.GlobalTypes.RangeMessages {
		if message.Descriptor().ParentFile().Package() != "argon.v1" {
			continue
		}
		fields := message.Descriptor().Fields()
		for i := range fields.Len() {
			if slices.ContainsFunc(violations(fields.Get(i)), func(m proto.Message) bool { return Check(m) == nil }) {
				t.Errorf("%s accepts an invalid value", fields.Get(i).FullName())
			}
		}
	}
}

func TestCheck(t *testing.T) {
	long := strings.Repeat("x", MaxLongString)
	for want, m := range map[string]proto.Message{
		"<nil>":            &argonv1.MachineSpec{Container: &argonv1.Container{Environment: []string{long}}},
		"limit 98304":      &argonv1.MachineSpec{Container: &argonv1.Container{Environment: []string{long, long}}},
		"source: too long": &argonv1.ImportImageRequest_Header{Source: long},
		"stopTimeout":      &argonv1.MachineSpec{StopTimeout: &durationpb.Duration{Seconds: 1, Nanos: -1}},
	} {
		if got := fmt.Sprint(Check(m)); !strings.Contains(got, want) {
			t.Errorf("error = %s, want %q", got, want)
		}
	}
}
