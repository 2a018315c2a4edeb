package attribute

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/host/bytesize"
)

// Codec converts between values and messages.
type Codec struct {
	// NameOf returns the name of the resource to which a name or an ID refers, or else its argument.
	NameOf func(kind, nameOrID string) string
}

// Decode sets the fields of m from an object. It skips null and unknown values.
func (c Codec) Decode(l List, from Value, m protoreflect.Message) error {
	for _, a := range l {
		if err := c.decode(a, field(from, a.Name), m); err != nil {
			return fmt.Errorf("%s: %w", a.Name, err)
		}
	}
	return nil
}

func (c Codec) decode(a *Attribute, v Value, m protoreflect.Message) error {
	switch f, oneof := a.Field, a.Field.ContainingOneof(); {
	case v == nil || v == Unknown{}:
	case oneof != nil && m.WhichOneof(oneof) != nil:
		return fmt.Errorf("cannot be combined with %s", m.WhichOneof(oneof).Name())
	case f.IsMap():
		for key, e := range v.(Object) {
			value, err := c.decodeOne(a, f.MapValue(), e, protoreflect.Value{})
			if err != nil {
				return err
			}
			m.Mutable(f).Map().Set(protoreflect.ValueOfString(key).MapKey(), value)
		}
	case f.IsList():
		for _, e := range v.([]Value) {
			value, err := c.decodeOne(a, f, e, m.Mutable(f).List().NewElement())
			if err != nil {
				return err
			}
			m.Mutable(f).List().Append(value)
		}
	default:
		value, err := c.decodeOne(a, f, v, m.NewField(f))
		if err != nil {
			return err
		}
		m.Set(f, value)
	}
	return nil
}

var errNoValue = errors.New("an element is null")

// decodeOne converts a single value. empty is the zero value for the field.
func (c Codec) decodeOne(a *Attribute, f protoreflect.FieldDescriptor, v Value, empty protoreflect.Value) (protoreflect.Value, error) {
	switch v := v.(type) {
	case Object:
		return empty, c.Decode(a.Children, v, empty.Message())
	case bool:
		return protoreflect.ValueOfBool(v), nil
	case Number:
		return parseNumber(f.Kind(), string(v))
	case string:
		return c.parseText(a, f, v)
	}
	return empty, errNoValue
}

func parseNumber(kind protoreflect.Kind, text string) (v protoreflect.Value, err error) {
	var unsigned uint64
	var signed int64
	switch kind {
	case protoreflect.Uint32Kind:
		unsigned, err = strconv.ParseUint(text, 10, 32)
		v = protoreflect.ValueOfUint32(uint32(unsigned))
	case protoreflect.Uint64Kind:
		unsigned, err = strconv.ParseUint(text, 10, 64)
		v = protoreflect.ValueOfUint64(unsigned)
	case protoreflect.Int64Kind:
		signed, err = strconv.ParseInt(text, 10, 64)
		v = protoreflect.ValueOfInt64(signed)
	}
	if err != nil || !v.IsValid() {
		return v, fmt.Errorf("invalid number %s (want a whole number of type %s)", text, kind)
	}
	return v, nil
}

func (c Codec) parseText(a *Attribute, f protoreflect.FieldDescriptor, text string) (protoreflect.Value, error) {
	switch {
	case a.isSize():
		size, err := bytesize.Parse(text)
		return protoreflect.ValueOfUint64(size), err
	case f.Enum() != nil:
		for i := range f.Enum().Values().Len() {
			if v := f.Enum().Values().Get(i); schema.EnumWord(v) == text {
				return protoreflect.ValueOfEnum(v.Number()), nil
			}
		}
		return protoreflect.Value{}, fmt.Errorf("invalid value %q (want one of %s)", text, strings.Join(words(f.Enum()), ", "))
	case f.Message() != nil:
		d, err := time.ParseDuration(text)
		return protoreflect.ValueOfMessage(durationpb.New(d).ProtoReflect()), err
	case f.Kind() == protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte(text)), nil
	case schema.RefersTo(f) != nil:
		text = c.NameOf(schema.RefersTo(f).GetKind(), text)
	}
	return protoreflect.ValueOfString(text), nil
}

// unspecified is the word for the zero value of an enum that users cannot choose.
const unspecified = "unspecified"

func words(e protoreflect.EnumDescriptor) (all []string) {
	for i := range e.Values().Len() {
		if word := schema.EnumWord(e.Values().Get(i)); word != unspecified {
			all = append(all, word)
		}
	}
	return all
}

// Encode returns the readable fields of m. Empty fields are null, except in outputs.
func Encode(l List, m protoreflect.Message) Object {
	object := Object{}
	for _, a := range l {
		if !a.Secret && (m.Has(a.Field) || a.Output && !a.Field.HasPresence()) {
			put(object, a.Name, encode(a, m.Get(a.Field)))
		}
	}
	return object
}

func encode(a *Attribute, v protoreflect.Value) Value {
	switch f := a.Field; {
	case f.IsMap():
		object := Object{}
		for key, e := range v.Map().Range {
			put(object, key.String(), encodeOne(a, f.MapValue(), e))
		}
		return object
	case f.IsList():
		list := []Value{}
		for i := range v.List().Len() {
			list = append(list, encodeOne(a, f, v.List().Get(i)))
		}
		return list
	}
	return encodeOne(a, a.Field, v)
}

func encodeOne(a *Attribute, f protoreflect.FieldDescriptor, v protoreflect.Value) Value {
	switch {
	case a.isSize():
		return bytesize.Format(v.Uint())
	case f.Enum() != nil:
		if value := f.Enum().Values().ByNumber(v.Enum()); value != nil && schema.EnumWord(value) != unspecified {
			return schema.EnumWord(value)
		}
		return nil // A newer server may have further values.
	case f.Kind() == protoreflect.BytesKind:
		return fmt.Sprintf("%x", v.Bytes())
	case f.Kind() == protoreflect.StringKind, f.Kind() == protoreflect.BoolKind:
		return v.Interface()
	case f.Message() == nil:
		return Number(v.String())
	}
	switch m := v.Message().Interface().(type) {
	case *durationpb.Duration:
		return m.AsDuration().String()
	case *timestamppb.Timestamp:
		return m.AsTime().Format(time.RFC3339)
	}
	return Encode(a.Children, v.Message())
}
