package driver

import (
	"cmp"
	"fmt"
	"maps"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file maps the store names that users give to drivers.

// These are the names of the built-in stores. Any other name refers to a Store record.
const (
	MirrorName = "mirror"
	LocalName  = "local"
)

// Engine returns the values of Volume.store and Volume.store_name for the named store.
func Engine(name string) (engine argonv1.VolumeStore, recordName string) {
	switch name {
	case MirrorName:
		return Default, ""
	case LocalName:
		return DefaultLocal, ""
	}
	return argonv1.VolumeStore_VOLUME_STORE_CEPH, name
}

// ReplicaEngine returns the engine of a volume's replicas.
func ReplicaEngine(v *catalogv1.Volume) argonv1.VolumeStore {
	if record.External(v) {
		return Default
	}
	return v.GetStore()
}

// StoreName returns the name of the store that holds a volume.
func StoreName(v *catalogv1.Volume) string {
	return cmp.Or(v.GetStoreName(), For(v).Description().Name)
}

// SelectStore returns the name of the store for a new volume. Replica counts and placement
// constraints exist only in the mirror, so they take precedence over the cluster's default store.
func SelectStore(st *catalog.State, want *argonv1.Storage, replicas uint32) string {
	store := st.Cluster.GetSettings().GetDefaultStore()
	if replicas != 0 || MirrorOnly(want) || want.GetEncrypted() && !cephrecord.Encrypted(catalog.Named(&st.Stores, store)) {
		store = MirrorName
	}
	return cmp.Or(want.GetStore(), store, MirrorName)
}

// MirrorOnly reports whether a request has constraints that only the mirror supports.
func MirrorOnly(want *argonv1.Storage) bool {
	return want.GetClass() != "" || len(want.GetServerLabels()) > 0
}

// Constraints returns a copy of a request's placement constraints without the store, or nil if there
// are none.
func Constraints(want *argonv1.Storage) *argonv1.Storage {
	if !MirrorOnly(want) && !want.GetEncrypted() {
		return nil
	}
	return &argonv1.Storage{Class: want.GetClass(), ServerLabels: maps.Clone(want.GetServerLabels()), Encrypted: want.GetEncrypted()}
}

// WithProjectRules returns a request with the constraints that the selected project imposes. It does not modify want.
func WithProjectRules(st *catalog.State, want *argonv1.Storage) *argonv1.Storage {
	return EncryptedIf(st.ProjectByKey(st.Project()).GetSpec().GetRequireEncryption(), want)
}

// EncryptedIf returns a request that also requires encryption if the condition holds. It does not modify want.
func EncryptedIf(condition bool, want *argonv1.Storage) *argonv1.Storage {
	if !condition {
		return want
	}
	required := &argonv1.Storage{Encrypted: true}
	proto.Merge(required, want)
	return required
}

// StorageOf returns the request that places a new volume like v, given v's replica count.
func StorageOf(v *catalogv1.Volume) *argonv1.Storage {
	if record.External(v) {
		return &argonv1.Storage{Store: v.GetStoreName(), Encrypted: v.GetStorage().GetEncrypted()}
	}
	return v.GetStorage()
}

// ReplicasOf returns the replica count that places a new volume like v. It is zero for a volume that
// is still moving to the mirror.
func ReplicasOf(v *catalogv1.Volume) uint32 {
	if record.External(v) {
		return 0
	}
	return v.GetDesiredReplicas()
}

// Satisfies reports whether a volume has the store and the constraints that a request sets.
func Satisfies(v *catalogv1.Volume, want *argonv1.Storage) bool {
	has := v.GetStorage()
	return (want.GetStore() == "" || want.GetStore() == StoreName(v)) && (!want.GetEncrypted() || has.GetEncrypted()) &&
		(!MirrorOnly(want) || want.GetClass() == has.GetClass() && maps.Equal(want.GetServerLabels(), has.GetServerLabels()))
}

// ClientRequirement says what a server needs for volumes in Ceph.
const ClientRequirement = "the vote role and the packages ceph-common and qemu-block-extra"

// NeedsClient reports whether a volume's primary needs a Ceph client, because the volume is in a Ceph
// store or is moving to one.
func NeedsClient(v *catalogv1.Volume) bool { return record.External(v) || v.GetMove() != nil }

// HasClient reports whether a server can use Ceph stores. A confined server cannot, because a store's
// key gives access to all of its volumes.
func HasClient(s *argonv1.Server) bool {
	return record.HasCapability(s, record.CapRBDClient) && !record.Confined(s)
}

// CheckClient returns an error if a server lacks the Ceph client that a volume needs.
func CheckClient(st *catalog.State, v *catalogv1.Volume, serverID string) error {
	if !NeedsClient(v) || HasClient(st.Servers.Get(serverID)) {
		return nil
	}
	return fmt.Errorf("server %s cannot attach volume %s in Ceph: this requires %s",
		serverName(st, serverID), v.GetMeta().GetName(), ClientRequirement)
}
