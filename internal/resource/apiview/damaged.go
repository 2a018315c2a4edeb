package apiview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// damagedWarnings names the catalog records that cannot be decoded.
func damagedWarnings(st *catalog.State) (w []Warning) {
	for r := range st.Damaged {
		w = append(w, Warning{
			Key: "record-damaged/" + r.Kind + "/" + r.ID,
			Hint: record.Hint(fmt.Sprintf("catalog record %q is damaged and cannot be changed", r.Kind+"/"+r.ID),
				resource.Remedy(resource.ActionRestore, "record", "")),
		})
	}
	slices.SortFunc(w, func(a, b Warning) int { return strings.Compare(a.GetText(), b.GetText()) })
	return w
}
