package apply

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/host/bytesize"
)

// This file converts the human-readable values in a YAML document to the form that the protobuf
// schema expects. Each error includes the path of the field.

const durationName = "google.protobuf.Duration"

// translateMessage converts the fields of one message from their YAML form to the form that the protobuf
// schema expects. A field may be given by its JSON name or by its protobuf name.
func translateMessage(fields map[string]any, d protoreflect.MessageDescriptor, path string) (map[string]any, error) {
	present := map[string]any{}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		f := d.Fields().ByJSONName(key)
		if f == nil {
			f = d.Fields().ByTextName(key)
		}
		if f == nil {
			return nil, fmt.Errorf("%s%s: unknown field (want one of %s)", path, key, strings.Join(names(d), ", "))
		}
		if _, twice := present[string(f.Name())]; twice {
			return nil, fmt.Errorf("%s%s is given twice", path, key)
		}
		value, err := translateField(fields[key], f, path+key)
		if err != nil {
			return nil, err
		}
		present[string(f.Name())] = value
	}
	return present, nil
}

func names(d protoreflect.MessageDescriptor) (list []string) {
	for i := range d.Fields().Len() {
		list = append(list, d.Fields().Get(i).JSONName())
	}
	return list
}

func translateField(v any, f protoreflect.FieldDescriptor, path string) (any, error) {
	switch {
	case v == nil:
		return nil, fmt.Errorf("%s: value is empty: set it or omit the field", path)
	case f.IsMap():
		given, ok := v.(map[string]any)
		if !ok {
			return nil, fmt.Errorf("%s: must be a map", path)
		}
		all := map[string]any{}
		for _, key := range slices.Sorted(maps.Keys(given)) {
			one, err := translateValue(given[key], f.MapValue(), path+"."+key)
			if err != nil {
				return nil, err
			}
			all[key] = one
		}
		return all, nil
	case f.IsList():
		given, ok := v.([]any)
		if !ok {
			return nil, fmt.Errorf("%s: must be a list", path)
		}
		all := make([]any, len(given))
		for i, one := range given {
			var err error
			if all[i], err = translateValue(one, f, fmt.Sprintf("%s[%d]", path, i)); err != nil {
				return nil, err
			}
		}
		return all, nil
	}
	return translateValue(v, f, path)
}

// translateValue converts a YAML value that is neither a list nor a map to the form that the protobuf schema
// expects.
func translateValue(v any, f protoreflect.FieldDescriptor, path string) (any, error) {
	text, isText := v.(string)
	switch f.Kind() {
	case protoreflect.MessageKind:
		if isText && f.Message().FullName() == durationName {
			d, err := time.ParseDuration(text)
			if err != nil {
				return nil, fmt.Errorf("%s: invalid duration %q (want a value such as 10s or 5m)", path, text)
			}
			return strconv.FormatFloat(d.Seconds(), 'f', -1, 64) + "s", nil
		}
		fields, ok := v.(map[string]any)
		if !ok {
			return nil, fmt.Errorf("%s: must be a map with the fields %s", path, strings.Join(names(f.Message()), ", "))
		}
		return translateMessage(fields, f.Message(), path+".")
	case protoreflect.EnumKind:
		return enumValue(text, f.Enum(), path)
	case protoreflect.BoolKind:
		return boolValue(v, path)
	case protoreflect.StringKind, protoreflect.BytesKind:
		if !isText && schema.IsSecret(f) {
			v = "the value"
		}
		if !isText {
			return nil, fmt.Errorf("%s: %v is not a string: put it in quotes", path, v)
		}
		if f.Kind() == protoreflect.BytesKind {
			return []byte(text), nil // json.Marshal encodes this as base64, as protojson expects
		}
	default:
		return translateNumber(v, f, path)
	}
	return v, nil
}

func translateNumber(v any, f protoreflect.FieldDescriptor, path string) (any, error) {
	text := fmt.Sprint(v)
	if x, ok := v.(float64); ok { // such as 1e9
		text = strconv.FormatFloat(x, 'f', -1, 64)
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && f.Kind() == protoreflect.Int64Kind {
		return json.Number(strconv.FormatInt(n, 10)), nil
	}
	bits := 64
	if f.Kind() == protoreflect.Uint32Kind {
		bits = 32
	}
	n, err := strconv.ParseUint(text, 10, bits)
	if err == nil {
		return json.Number(strconv.FormatUint(n, 10)), nil
	}
	if !strings.Contains(string(f.Name()), "bytes") {
		return nil, fmt.Errorf("%s: invalid number %q", path, text)
	}
	if n, err = bytesize.Parse(text); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return json.Number(strconv.FormatUint(n, 10)), nil
}

// boolValue converts a YAML value to a boolean. It also accepts the boolean spellings of YAML 1.1,
// which the decoder returns as strings.
func boolValue(v any, path string) (bool, error) {
	switch strings.ToLower(fmt.Sprint(v)) {
	case "true", "yes", "y", "on":
		return true, nil
	case "false", "no", "n", "off":
		return false, nil
	}
	return false, fmt.Errorf("%s: must be true or false", path)
}

// enumValue looks up an enum value by its full name or by its short form. For example, "allow" is
// short for FIREWALL_ACTION_ALLOW.
func enumValue(text string, d protoreflect.EnumDescriptor, path string) (any, error) {
	for i := range d.Values().Len() {
		name, word := string(d.Values().Get(i).Name()), schema.EnumWord(d.Values().Get(i))
		if text == name || text == word || i == 0 && text == "unspecified" {
			return name, nil
		}
	}
	return nil, fmt.Errorf("%s: invalid value %q (want one of %s)", path, text, strings.Join(EnumWords(d), ", "))
}

// EnumWords returns the values of an enum as documents spell them.
func EnumWords(d protoreflect.EnumDescriptor) (words []string) {
	for i := range d.Values().Len() {
		if word := schema.EnumWord(d.Values().Get(i)); word != "unspecified" {
			words = append(words, word)
		}
	}
	return words
}
