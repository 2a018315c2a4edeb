package apply

import (
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog"
)

func TestEveryCatalogKindIsDescribed(t *testing.T) {
	// Checkpoints are exempt from needing a descriptor. A checkpoint is captured data rather than
	// configuration, and no document refers to one.
	described := []string{catalog.KindCheckpoint}
	for _, k := range slices.Concat(kinds, referencedKinds) {
		described = append(described, k.record)
	}
	described = slices.Compact(slices.Sorted(slices.Values(described))) // apps and shares have the same record
	if want := slices.Sorted(slices.Values(catalog.NamedKinds())); !slices.Equal(described, want) {
		t.Errorf("kinds.go describes %v, but the catalog has %v: add the kind to kinds or referencedKinds", described, want)
	}
}
