// Package driver describes the volume stores to the rest of Argon: the capabilities of each store
// and the placement rules that follow from them. Callers ask for a capability and never compare a
// store's name.
//
// The descriptions are functions of catalog records, so the control plane can use them without
// opening a store. The data path does not belong here: see volume.Store and its implementations.
package driver

import argonv1 "github.com/argon-cluster/argon/api/argon/v1"

// Capabilities are the features that a store offers for its volumes.
type Capabilities struct {
	// Replication means that a volume has replicas that can be added, replaced and moved between
	// servers, and that any server can attach it. Without it, a volume has one replica, which stays
	// on the server that created it.
	Replication bool
	// Snapshots means that a volume can have snapshots, and so be part of a checkpoint.
	Snapshots bool
	// Clones means that a new volume can start from an image or from a snapshot.
	Clones bool
	// Scrub means that the store can verify a volume's data in the background.
	Scrub bool
	// DataDisks means that a replica can be on any disk of its server, not only on the main disk.
	DataDisks bool
	// Generations means that every attachment starts a new generation in the volume's record.
	Generations bool
	// MasksErrors means that I/O waits until a fault is repaired. Without it, the guest sees I/O errors.
	MasksErrors bool
}

// Default is the store of a volume whose record does not specify one.
const Default = argonv1.VolumeStore_VOLUME_STORE_MIRROR

// Lookup returns the capabilities of a store and reports whether the store is known. A new store is
// registered by adding a case here.
func Lookup(store argonv1.VolumeStore) (Capabilities, bool) {
	switch store {
	case argonv1.VolumeStore_VOLUME_STORE_UNSPECIFIED:
		return Lookup(Default)
	case argonv1.VolumeStore_VOLUME_STORE_MIRROR:
		return Capabilities{
			Replication: true, Snapshots: true, Clones: true, Scrub: true, DataDisks: true, Generations: true, MasksErrors: true,
		}, true
	case argonv1.VolumeStore_VOLUME_STORE_LOCAL:
		return Capabilities{}, true
	}
	return Capabilities{}, false
}

// ForStore returns the capabilities of a store. An unknown store is treated like the default store,
// so its volumes still count in drain and shutdown checks.
func ForStore(store argonv1.VolumeStore) Capabilities {
	c, ok := Lookup(store)
	if !ok {
		c, _ = Lookup(Default)
	}
	return c
}

// Of returns the capabilities of a volume's store. A nil volume has those of the default store.
func Of(v *argonv1.Volume) Capabilities { return ForStore(v.GetStore()) }

// Home returns the ID of the only server that can attach a volume, or "" if any server can.
func Home(v *argonv1.Volume) (serverID string) {
	if !Of(v).Replication && len(v.GetReplicas()) > 0 {
		return v.GetReplicas()[0].GetServerId()
	}
	return ""
}
