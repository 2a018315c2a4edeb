// Package record interprets the catalog's records.
//
// It contains only pure functions of record values. I/O, clocks and decisions about what to do with
// a record belong elsewhere.
package record

import (
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// FormatEnum returns the user-facing name of an enum value: REPLICA_STATE_IN_SYNC becomes
// "in-sync". It returns "" for the unspecified value and the number for an unknown value.
func FormatEnum(e protoreflect.Enum) string {
	value := e.Descriptor().Values().ByNumber(e.Number())
	switch {
	case e.Number() == 0:
		return ""
	case value == nil:
		return strings.TrimSpace(protoreflect.ValueOfEnum(e.Number()).String())
	}
	name := strings.TrimPrefix(string(value.Name()), prefix(e.Descriptor()))
	return strings.ReplaceAll(strings.ToLower(name), "_", "-")
}

// ParseEnum is the inverse of FormatEnum. An empty word yields the unspecified value. ok is false
// if the word names no value.
func ParseEnum[E protoreflect.Enum](word string) (e E, ok bool) {
	d := e.Descriptor()
	if word == "" {
		return e, true
	}
	value := d.Values().ByName(protoreflect.Name(prefix(d) + strings.ToUpper(strings.ReplaceAll(word, "-", "_"))))
	if value == nil || value.Number() == 0 {
		return e, false
	}
	return e.Type().New(value.Number()).(E), true
}

// prefix returns the common prefix of an enum's value names, derived from the name of its zero
// value.
func prefix(d protoreflect.EnumDescriptor) string {
	return strings.TrimSuffix(string(d.Values().ByNumber(0).Name()), "UNSPECIFIED")
}
