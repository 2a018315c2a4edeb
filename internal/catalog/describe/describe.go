// Package describe formats lists of records for messages.
package describe

import "strings"

// Names formats the kind and up to three names for use in a message.
func Names(kind string, names []string) string { return NamesUpTo(3, kind, names) }

// NamesUpTo is like Names with another limit.
func NamesUpTo(few int, kind string, names []string) string {
	if len(names) > 1 {
		kind += "s"
	}
	if len(names) > few {
		names = append(names[:few:few], "...")
	}
	return kind + " " + strings.Join(names, ", ")
}
