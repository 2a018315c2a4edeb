package record

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// These are the states of an RBD image that is not ready.
const (
	RBDCreating = argonv1.RbdImageState_RBD_IMAGE_STATE_CREATING
	RBDRemoving = argonv1.RbdImageState_RBD_IMAGE_STATE_REMOVING
)

// RBDReady reports whether an RBD image can be opened.
func RBDReady(i *argonv1.RbdImage) bool {
	return i.GetState() == argonv1.RbdImageState_RBD_IMAGE_STATE_READY
}

// RBDImage returns the RBD image that holds a volume's data, or nil if there is none.
func RBDImage(v *catalogv1.Volume) *argonv1.RbdImage { return RBDImageIn(v, v.GetStoreName()) }

// RBDImageIn returns a volume's RBD image in the named store, or nil if there is none. It ignores
// images that are being deleted.
func RBDImageIn(v *catalogv1.Volume, store string) *argonv1.RbdImage {
	for _, i := range v.GetRbdImages() {
		if i.GetStore() == store && i.GetState() != RBDRemoving {
			return i
		}
	}
	return nil
}

// External reports whether a volume's data is in a Store rather than in replicas. Any replicas of
// such a volume are the target of a move, or are being deleted.
func External(v *catalogv1.Volume) bool { return v.GetStoreName() != "" }

// Unwritten reports whether nothing has been written to a volume's replicas yet, so that a new
// replica is in sync without a resync.
func Unwritten(v *catalogv1.Volume) bool {
	if External(v) {
		return v.GetMove().GetAttempt() == 0
	}
	return v.GetEpoch() == 0
}

// ReplicaBase returns the base from which a volume's replicas may be created. The target of a move
// has none.
func ReplicaBase(v *catalogv1.Volume) *argonv1.Base {
	if External(v) {
		return nil
	}
	return v.GetBase()
}

// StoreFull explains why writes to the named store are waiting.
func StoreFull(store string) string {
	return "store " + store + " is full: delete data, add disks or raise the pool's quota"
}
