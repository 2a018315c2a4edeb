package cliflag

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file edits lists for the add and remove flags of update commands (docs/decisions/0071).

// AddEntries merges new entries into list and returns the result. A new entry replaces an existing
// entry that has the same key. Duplicates among the new entries are kept, so that the server
// rejects them.
func AddEntries[T any](list, added []T, key func(T) string) []T {
	result, replaced := slices.Clone(list), map[int]bool{}
	for _, entry := range added {
		i := slices.IndexFunc(list, func(old T) bool { return key(old) == key(entry) })
		if i < 0 || replaced[i] {
			result = append(result, entry)
			continue
		}
		result[i], replaced[i] = entry, true
	}
	return result
}

// RemoveEntries removes from list every entry that matches one of a flag's values. The names
// function returns the strings by which an entry can be matched. A value that matches no entry is
// an error.
func RemoveEntries[T any](list *[]T, flag string, values []string, names func(T) []string) error {
	before := slices.Clone(*list)
	for _, value := range values {
		matches := func(entry T) bool { return slices.Contains(names(entry), value) }
		if value == "" || !slices.ContainsFunc(before, matches) {
			var existing []string
			for _, entry := range before {
				if all := names(entry); len(all) > 0 && all[0] != "" {
					existing = append(existing, all[0])
				}
			}
			return noSuchEntry(flag, value, existing)
		}
		*list = slices.DeleteFunc(*list, matches)
	}
	return nil
}

// RemoveKeys is like RemoveEntries for a map.
func RemoveKeys(m map[string]string, flag string, keys []string) error {
	for _, key := range keys {
		if _, ok := m[key]; !ok {
			return noSuchEntry(flag, key, slices.Sorted(maps.Keys(m)))
		}
	}
	for _, key := range keys {
		delete(m, key)
	}
	return nil
}

// noSuchEntry returns the error for a flag that asks to remove a list entry that does not exist.
func noSuchEntry(flag, value string, existing []string) error {
	return fmt.Errorf("--%s %q: no such entry (existing entries: %s)", flag, value, cmp.Or(strings.Join(existing, ", "), "none"))
}
