package attribute

import (
	"maps"
	"math/big"
	"slices"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// Value is a Terraform value in plain form: nil, Unknown, bool, string, Number, []Value or Object.
type Value = any

// Object is a Terraform object or map. A missing attribute is null.
type Object = map[string]Value

// Number is a number in decimal notation.
type Number string

// Unknown is a value that is known only after the apply.
type Unknown struct{}

// FromTerraform returns the plain form of a value. It omits the null attributes of objects.
func FromTerraform(v tftypes.Value) Value {
	var (
		text     string
		flag     bool
		number   big.Float
		elements []tftypes.Value
		fields   map[string]tftypes.Value
	)
	switch {
	case !v.IsKnown():
		return Unknown{}
	case v.IsNull():
		return nil
	case v.As(&text) == nil:
		return text
	case v.As(&flag) == nil:
		return flag
	case v.As(&number) == nil:
		return Number(number.Text('f', -1))
	case v.As(&elements) == nil:
		list := []Value{}
		for _, e := range elements {
			list = append(list, FromTerraform(e))
		}
		return list
	}
	_ = v.As(&fields) // No other type is left.
	object := Object{}
	for name, field := range fields {
		if object[name] = FromTerraform(field); object[name] == nil && !v.Type().Is(tftypes.Map{}) {
			delete(object, name)
		}
	}
	return object
}

// ToTerraform is the inverse of FromTerraform. It panics if v does not have the type t.
func ToTerraform(t tftypes.Type, v Value) tftypes.Value {
	switch v := v.(type) {
	case Unknown:
		return tftypes.NewValue(t, tftypes.UnknownValue)
	case Number:
		number, _, _ := big.ParseFloat(string(v), 10, numberPrecision, big.ToNearestEven)
		return tftypes.NewValue(t, number)
	case []Value:
		elements := []tftypes.Value{}
		for _, e := range v {
			elements = append(elements, ToTerraform(t.(tftypes.List).ElementType, e))
		}
		return tftypes.NewValue(t, elements)
	case Object:
		fields := map[string]tftypes.Value{}
		if m, ok := t.(tftypes.Map); ok {
			for key, e := range v {
				fields[key] = ToTerraform(m.ElementType, e)
			}
			return tftypes.NewValue(t, fields)
		}
		for name, fieldType := range t.(tftypes.Object).AttributeTypes {
			fields[name] = ToTerraform(fieldType, v[name])
		}
		return tftypes.NewValue(t, fields)
	}
	return tftypes.NewValue(t, v)
}

// numberPrecision is the number of bits in the mantissa of Terraform's numbers.
const numberPrecision = 512

func put(o Object, name string, v Value) {
	if v != nil {
		o[name] = v
	}
}

// field returns an attribute of a value that is an object, null or unknown.
func field(v Value, name string) Value {
	if o, ok := v.(Object); ok {
		return o[name]
	}
	return v
}

// element returns an element of a list, or nil if there is none.
func element(v Value, i int) Value {
	if list, _ := v.([]Value); i < len(list) {
		return list[i]
	}
	return nil
}

// parts returns the values within a list or an object.
func parts(v Value) []Value {
	if o, ok := v.(Object); ok {
		return slices.Collect(maps.Values(o))
	}
	list, _ := v.([]Value)
	return list
}

// HasUnknown reports whether any part of a value is unknown.
func HasUnknown(v Value) bool { return v == Unknown{} || slices.ContainsFunc(parts(v), HasUnknown) }

// Resolve returns a planned value with its unknown parts taken from the actual value.
func Resolve(planned, actual Value) Value {
	switch planned := planned.(type) {
	case Unknown:
		return actual
	case []Value:
		list := []Value{}
		for i, e := range planned {
			list = append(list, Resolve(e, element(actual, i)))
		}
		return list
	case Object:
		object := Object{}
		for name, v := range planned {
			put(object, name, Resolve(v, field(actual, name)))
		}
		return object
	}
	return planned
}
