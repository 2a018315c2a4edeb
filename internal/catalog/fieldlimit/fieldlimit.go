// Package fieldlimit applies the rules that hold for every field of every API message, so that a new
// field is bounded without a check of its own. Operations may add stricter rules.
package fieldlimit

import (
	"cmp"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

const (
	// MaxString limits a string, in bytes.
	MaxString = 4 << 10
	// MaxLongString replaces MaxString for certificates, credentials, commands and environment variables.
	MaxLongString = 64 << 10
	// MaxList limits the number of elements in a list or a map.
	MaxList = 4096
	// MaxSpec limits the encoded size of a spec, in bytes.
	MaxSpec = 96 << 10
	// MaxText is the length in bytes to which Argon truncates its own messages.
	MaxText = 2 << 10
)

// Check returns an error if m, at any depth, has an unknown field, an unknown enum value, an invalid time
// or duration, or a value that exceeds its limit. The error has the path of the field and never quotes a
// string. Fields of type bytes carry bulk data, and count only toward MaxSpec.
func Check(m proto.Message) error {
	r := m.ProtoReflect()
	if unknown := r.GetUnknown(); len(unknown) > 0 {
		number, _, _ := protowire.ConsumeTag(unknown)
		return fmt.Errorf("unknown field number %d in %s", number, r.Descriptor().Name())
	}
	if wellKnown, ok := m.(interface{ CheckValid() error }); ok {
		return wellKnown.CheckValid()
	}
	for field, value := range r.Range {
		if err := checkField(field, value); err != nil {
			return fmt.Errorf("%s: %w", field.JSONName(), err)
		}
	}
	if strings.HasSuffix(string(r.Descriptor().Name()), "Spec") {
		return checkLength(proto.Size(m), MaxSpec, "bytes")
	}
	return nil
}

func checkField(field protoreflect.FieldDescriptor, value protoreflect.Value) error {
	switch {
	case field.IsMap():
		for k, v := range value.Map().Range {
			if err := cmp.Or(checkValue(field.MapKey(), k.Value()), checkValue(field.MapValue(), v)); err != nil {
				return err
			}
		}
		return checkLength(value.Map().Len(), MaxList, "entries")
	case field.IsList():
		for i := range value.List().Len() {
			if err := checkValue(field, value.List().Get(i)); err != nil {
				return err
			}
		}
		return checkLength(value.List().Len(), MaxList, "elements")
	}
	return checkValue(field, value)
}

func checkValue(field protoreflect.FieldDescriptor, value protoreflect.Value) error {
	switch field.Kind() {
	case protoreflect.MessageKind:
		return Check(value.Message().Interface())
	case protoreflect.StringKind:
		return checkLength(len(value.String()), stringLimit(field.Name()), "bytes")
	case protoreflect.EnumKind:
		if field.Enum().Values().ByNumber(value.Enum()) == nil {
			return fmt.Errorf("unknown %s value %d", field.Enum().Name(), value.Enum())
		}
	}
	return nil
}

func checkLength(n, limit int, unit string) error {
	if n > limit {
		return fmt.Errorf("too long: %d %s (limit %d)", n, unit, limit)
	}
	return nil
}

func stringLimit(field protoreflect.Name) int {
	switch field {
	case "ca_pem", "acme_ca_pem", "certificate_pem", "key_pem", "ssh_keys", "host_key",
		"password", "secret", "credentials", "code", "device_code",
		"command", "arguments", "environment", "before", "after",
		"summary", "current", "desired": // A client returns these fields of a plan unchanged.
		return MaxLongString
	}
	return MaxString
}

// Truncate is TruncateTo with the limit MaxText.
func Truncate(text string) string { return TruncateTo(text, MaxText) }

// TruncateTo returns text as valid UTF-8 of at most limit bytes. The limit must be at least 5. It keeps both
// ends of a longer text, because an error starts with the operation and ends with the cause.
func TruncateTo(text string, limit int) string {
	const ellipsis = " ... "
	text = strings.ToValidUTF8(text, "?")
	if len(text) <= limit {
		return text
	}
	keep := (limit - len(ellipsis)) / 2
	return strings.ToValidUTF8(text[:keep]+ellipsis+text[len(text)-keep:], "")
}

// TruncateAll truncates the singular strings of m and of its singular submessages.
func TruncateAll(m proto.Message) {
	r := m.ProtoReflect()
	for field, value := range r.Range {
		switch v := value.Interface().(type) {
		case string:
			r.Set(field, protoreflect.ValueOfString(Truncate(v)))
		case protoreflect.Message:
			TruncateAll(v.Interface())
		}
	}
}
