package apply

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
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
		t.Errorf("documents describe %v, but the catalog has %v: add the kind to the message Resource", described, want)
	}
}

func TestKindsFollowTheirTargets(t *testing.T) {
	var visit func(kind int, d protoreflect.MessageDescriptor)
	visit = func(kind int, d protoreflect.MessageDescriptor) {
		for i := range d.Fields().Len() {
			f := d.Fields().Get(i)
			if target := schema.RefersTo(f).GetKind(); slices.Index(Kinds, target) > kind {
				t.Errorf("%s refers to a %s, which must therefore precede %s in the message Resource", f.FullName(), target, Kinds[kind])
			} else if f.Message() != nil {
				visit(kind, f.Message())
			}
		}
	}
	for i, k := range kinds {
		visit(i, schema.Spec(schema.New(k.resource)).ProtoReflect().Descriptor())
	}
}
