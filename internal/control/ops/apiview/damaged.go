package apiview

import (
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// damagedWarnings names the catalog records that cannot be decoded.
func damagedWarnings(st *catalog.State) (w []*argonv1.Hint) {
	for r := range st.Damaged {
		w = append(w, record.Hint(fmt.Sprintf("catalog record %q is damaged and cannot be changed", r.Kind+"/"+r.ID), ops.Remedy(ops.ActionRestore, "record", "")))
	}
	slices.SortFunc(w, func(a, b *argonv1.Hint) int { return strings.Compare(a.GetText(), b.GetText()) })
	return w
}
