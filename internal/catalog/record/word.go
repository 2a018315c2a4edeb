// Package record says what the catalog's records mean: it is about their values
// alone.
//
// What lives here: plain functions on records. What must not: I/O, clocks, and
// what is to be done about a record.
package record

import (
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Word is an enum's value as people write it: REPLICA_STATE_IN_SYNC is "in-sync".
// Empty for an unspecified one, and the number of one that is not known.
func Word(e protoreflect.Enum) string {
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

// FromWord is the value that Word makes a word of; unspecified for an empty one, and
// ok is false where there is none.
func FromWord[E protoreflect.Enum](word string) (e E, ok bool) {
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

// prefix is what all names of an enum begin with: that of its zero does so, too.
func prefix(d protoreflect.EnumDescriptor) string {
	return strings.TrimSuffix(string(d.Values().ByNumber(0).Name()), "UNSPECIFIED")
}
