package output

import (
	"maps"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Labels formats labels, sorted by key.
func Labels(labels map[string]string) string {
	var list []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		list = append(list, k+"="+labels[k])
	}
	return strings.Join(list, ", ")
}

// ProtectionCell shows a record's deletion protection.
func ProtectionCell(meta *argonv1.Meta) Cell {
	if meta.GetDeletionProtection() {
		return Plain("yes")
	}
	return Plain("no")
}
