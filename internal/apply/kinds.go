package apply

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
)

// kind holds what the schema does not say about a kind of document.
type kind struct {
	// resource is the kind's name in the API.
	resource string
	// alias is the kind's name in documents, if that differs.
	alias string
	// kept is set for a kind that only its own command removes.
	kept bool
	// createOnly and computed add to the options of those names. A machine needs them, because the same fields
	// follow other rules in the template of an app.
	createOnly, computed []string
}

// name returns the kind's name in documents.
func (k kind) name() string { return cmp.Or(k.alias, k.resource) }

// clusterWide reports whether resources of this kind belong to the cluster and not to a project.
func (k kind) clusterWide() bool { return !catalog.OwnedByProjects(k.resource) }

// kinds is in dependency order: a resource refers only to resources of earlier kinds.
var kinds = []kind{
	{resource: catalog.KindNetwork},
	{resource: catalog.KindProject, kept: true}, // It may own resources that the plan cannot see.
	{resource: catalog.KindGroup},
	{resource: catalog.KindUser, kept: true}, // No document can restore the credentials.
	{resource: catalog.KindDevicePool},
	{resource: catalog.KindRegistry, kept: true},
	{resource: catalog.KindStore, kept: true},
	{resource: catalog.KindSecret},
	{resource: catalog.KindVolume},
	{resource: catalog.KindShare},
	{
		resource: catalog.KindMachine, createOnly: []string{"spec.container.image_id"},
		computed: []string{"spec.cpus", "spec.on_failure", "spec.model.architecture"},
	},
	{resource: catalog.KindApp},
	{resource: catalog.KindFirewallRule, alias: "firewall"}, // The CLI's command has that name.
	{resource: catalog.KindFloatingIP},
	{resource: catalog.KindNotifier},
	{resource: catalog.KindBackupTarget, kept: true}, // A removal deletes the recovery key.
	{resource: catalog.KindBackupPolicy},
}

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
	contains := func(f schema.Field) bool { return under(path, []string{f.Path}) }
	return slices.ContainsFunc(schema.Fields(schema.New(k.resource), option), contains)
}
