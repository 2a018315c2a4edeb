package apply

import (
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog"
)

func TestEveryCatalogKindIsDescribed(t *testing.T) {
	// These kinds are not configuration.
	described := []string{catalog.KindCheckpoint, catalog.KindCredential, catalog.KindTask, catalog.KindBackupJob, catalog.KindImage, catalog.KindServer}
	for _, k := range kinds {
		described = append(described, catalog.StoredAs(k.resource))
	}
	described = slices.Compact(slices.Sorted(slices.Values(described))) // apps and shares have the same record
	if want := slices.Sorted(slices.Values(catalog.NamedKinds())); !slices.Equal(described, want) {
		t.Errorf("kinds.go describes %v, but the catalog has %v: add the kind to kinds", described, want)
	}
}
