package apply

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
)

// kind describes how one kind of resource is parsed, planned, applied, exported, watched and
// pruned. Package catalog has a separate descriptor for each kind, which covers storage and
// replication. The two cannot be merged, because this type calls API operations and package catalog
// must not import those.
type kind struct {
	// record is the kind's name in the catalog.
	record string
	// alias is the kind's name in documents, if that differs from its name in the catalog.
	alias string
	// request is an empty create request or resource, which is the schema of the documents.
	request proto.Message
	// changeable lists the fields that can be changed after creation. Each entry also covers the
	// field's subfields.
	changeable []string
	// createOnly lists the fields that are used only at creation.
	createOnly []string
	// defaulted lists the fields for which a zero value asks the cluster to choose.
	defaulted []string

	// read adds the existing resources to a State. It is nil for a kind that has the standard methods.
	read func(*State, context.Context, Service) error
	// write creates or updates a resource. It adds warnings to the report.
	write func(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) error
	// export adjusts a copy of a resource's create request, so that applying the request would
	// recreate the resource. The field may be nil.
	export func(*State, proto.Message)
	// remove deletes a resource. It is nil for kinds that only their own command removes.
	remove func(context.Context, Service, *argonv1.PruneRequest) error
}

// name returns the kind's name in documents.
func (k kind) name() string { return cmp.Or(k.alias, k.record) }

func (k kind) withAlias(alias string) kind {
	k.alias = alias
	return k
}

func (k kind) withoutRemoval() kind {
	k.remove = nil
	return k
}

// clusterWide reports whether resources of this kind belong to the cluster and not to a project.
func (k kind) clusterWide() bool { return !catalog.OwnedByProjects(k.record) }

// kindFirewall is the name that YAML documents use for catalog.KindFirewallRule. The CLI command
// for firewall rules has the same name.
const kindFirewall = "firewall"

// kindShare is the name that YAML documents use for shares, which the catalog stores as apps.
const kindShare = "share"

// referencedKinds are the kinds that documents can refer to but not define.
var referencedKinds = []kind{
	{record: catalog.KindImage, read: (*State).readImages},
	{record: catalog.KindServer, read: (*State).readServers},
}

// kinds is in dependency order: a resource refers only to resources of earlier kinds.
var kinds = []kind{
	standardKind(catalog.KindNetwork),
	standardKind(catalog.KindProject).withoutRemoval(), // It may own resources that the plan cannot see.
	standardKind(catalog.KindGroup),
	standardKind(catalog.KindUser).withoutRemoval(), // No document can restore the credentials.
	standardKind(catalog.KindDevicePool),
	{
		record:     catalog.KindSecret,
		alias:      KindRegistry,
		request:    &argonv1.SetRegistryRequest{},
		changeable: []string{"username", "password", "ca_pem", "plain_http"},
		createOnly: []string{"skip_check"},
		read:       (*State).readRegistries,
		write:      writeRegistry,
	},
	{
		record:     catalog.KindStore,
		request:    &argonv1.CreateStoreRequest{},
		changeable: []string{"spec.replicas", "spec.external.monitors"},
		defaulted:  []string{"spec.type", "spec.replicas", "spec.external.fsid"},
		read:       (*State).readStores,
		write:      writeStore,
	},
	standardKind(catalog.KindSecret),
	{
		record:     catalog.KindVolume,
		request:    &argonv1.CreateVolumeRequest{},
		changeable: []string{"deletion_protection", "size_bytes", "replicas", "storage", "labels"},
		createOnly: []string{"image", "snapshot_volume", "snapshot", "on", "trust"},
		defaulted:  []string{"size_bytes", "replicas", "store"},
		read:       (*State).readVolumes,
		write:      writeVolume,
		export:     (*State).exportVolume,
		remove:     removeVolume,
	},
	{
		record:     catalog.KindApp,
		alias:      kindShare,
		request:    &argonv1.CreateShareRequest{},
		changeable: []string{"deletion_protection", "labels", "spec.size_bytes", "spec.replicas", "spec.memory_bytes", "spec.export"},
		createOnly: []string{"snapshot_share", "snapshot"},
		defaulted:  []string{"spec.size_bytes", "spec.replicas", "spec.network_id", "spec.memory_bytes", "spec.store"},
		read:       (*State).readShares,
		write:      writeShare,
		remove:     removeShare,
	},
	{
		record:  catalog.KindMachine,
		request: &argonv1.CreateMachineRequest{},
		changeable: []string{
			"spec", "disk_bytes", "volumes.size_bytes", "replicas", "volumes.replicas", "deletion_protection", "stopped", "labels",
		},
		createOnly: []string{
			"image", "storage", "cd", "floppy", "on", "spec.cloud_init", "spec.container.image_id",
			"volumes.local", "volumes.file_system", "volumes.storage",
		},
		defaulted: []string{
			"disk_bytes", "volumes.size_bytes", "spec.cpus", "spec.memory_bytes", "spec.networks", "spec.networks.mac",
			"spec.model.architecture", "spec.firmware", "spec.on_failure", "spec.checkpoints_kept", "spec.stop_timeout",
			"spec.container.secrets.path",
		},
		read:   (*State).readMachines,
		write:  writeMachine,
		export: (*State).exportMachine,
		remove: removeMachine,
	},
	{
		record:     catalog.KindApp,
		request:    &argonv1.CreateAppRequest{},
		changeable: []string{"deletion_protection", "labels", "spec"},
		defaulted: []string{
			"spec.template.memory_bytes", "spec.template.stop_timeout", "spec.template.networks",
			"spec.template.container.secrets.path", "spec.job.tasks",
		},
		read:   (*State).readApps,
		write:  writeApp,
		remove: removeApp,
	},
	standardKind(catalog.KindFirewallRule).withAlias(kindFirewall),
	standardKind(catalog.KindFloatingIP),
	standardKind(catalog.KindNotifier),
	standardKind(catalog.KindBackupTarget).withoutRemoval(), // A removal deletes the recovery key.
	standardKind(catalog.KindBackupPolicy),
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
		if kinds[i].name() == name {
			return &kinds[i]
		}
	}
	return nil
}

// canChange reports whether the field at a path can be changed after creation.
func (k kind) canChange(path string) bool {
	return (schema.KindOf(k.request) != "" || under(path, k.changeable)) && !k.declares(path, schema.IsImmutable)
}

// declares reports whether the schema gives an option to the field at a path, or to a message that contains the field.
func (k kind) declares(path string, option func(protoreflect.FieldDescriptor) bool) bool {
	contains := func(f schema.Field) bool { return under(path, []string{f.Path}) }
	return slices.ContainsFunc(schema.Fields(k.request, option), contains)
}
