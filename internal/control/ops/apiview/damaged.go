package apiview

import (
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog"
)

// damagedWarnings names the catalog records that cannot be decoded.
func damagedWarnings(st *catalog.State) (w []string) {
	for r := range st.Damaged {
		w = append(w, fmt.Sprintf("catalog record %q is damaged and cannot be changed: if this warning stays, see `argon help cluster restore`", r.Kind+"/"+r.ID))
	}
	slices.Sort(w)
	return w
}
