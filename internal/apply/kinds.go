package apply

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
)

// kind is a kind of document.
type kind struct {
	// resource is the kind's name in the API.
	resource string
	*argonv1.Documents
}

// name returns the kind's name in documents.
func (k kind) name() string { return cmp.Or(k.GetAlias(), k.resource) }

// clusterWide reports whether resources of this kind belong to the cluster and not to a project.
func (k kind) clusterWide() bool { return !catalog.OwnedByProjects(k.resource) }

// kinds is in dependency order.
var kinds = func() (all []kind) {
	for _, k := range schema.KindsInOrder() {
		if !k.GetDocuments().GetUnsupported() {
			all = append(all, kind{k.GetName(), k.GetDocuments()})
		}
	}
	return all
}()

// Kinds lists the names of the document kinds in dependency order.
var Kinds = func() (names []string) {
	for _, k := range kinds {
		names = append(names, k.name())
	}
	return names
}()

// kindNamed returns the descriptor of a kind, or nil if there is no such kind.
func kindNamed(name string) *kind {
	for i := range kinds {
		if kinds[i].name() == name || kinds[i].resource == name {
			return &kinds[i]
		}
	}
	return nil
}

// declares reports whether the schema gives an option to the field at a path, or to a message that contains the field.
func (k kind) declares(path string, option func(protoreflect.FieldDescriptor) bool) bool {
	contains := func(f schema.Field) bool { return under(path, f.Path) }
	return slices.ContainsFunc(schema.Fields(schema.New(k.resource), option), contains)
}
