// Package driver is the control-plane side of the volume stores. A store's Driver declares its
// capabilities, places its volumes, maintains their snapshots and reports their health. Callers ask
// the driver and never compare a store's name.
//
// Drivers are pure functions of catalog records, so the control plane can use them without opening
// a store. The data path does not belong here: see volume.Store and its implementations.
package driver

import (
	"cmp"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Driver makes the decisions that depend on how a store keeps its data. It has no state, performs
// no I/O and never modifies the records of a catalog.State.
type Driver interface {
	Capabilities() Capabilities
	Description() Description
	Placement
	Monitor
}

// Placement decides where a volume's data and snapshots are kept. Methods that change the volume
// are given a copy of its record, which the caller commits together with the returned events.
type Placement interface {
	// Place fills in the placement fields of a new volume's record. A store that keeps replicas on
	// the cluster's servers selects those servers by calling the callback. The callback returns at
	// most the desired number of servers, and also returns an error if it found fewer. A store that
	// keeps no replicas on the servers sets the desired number of replicas to zero.
	Place(v *catalogv1.Volume, choose func() (serverIDs []string, err error), now time.Time) error
	// Settled reports whether the controller can skip volume v in a planning pass, because planning
	// would clearly change nothing. It is called only for volumes without snapshots. It must be
	// cheap, and must not modify v.
	Settled(p Pass, v *catalogv1.Volume) bool
	// PlanPlacement repairs or moves the volume's data.
	PlanPlacement(p Pass, v *catalogv1.Volume) []*argonv1.Event
	// PlanSnapshots drops any of the volume's snapshots that are lost or no longer needed. It does
	// the same for the volume's base image or base snapshot.
	PlanSnapshots(p Pass, v *catalogv1.Volume) []*argonv1.Event
	// PlanRemoval requests the deletion of a detached volume's data. It reports whether the data is
	// gone, in which case the volume's record can be deleted.
	PlanRemoval(p Pass, v *catalogv1.Volume) (done bool)
	// MaintenanceServer returns the ID of the server that should attach a volume for maintenance
	// work, such as taking a snapshot, while no workload is using the volume. It returns "" if no
	// server can attach the volume.
	MaintenanceServer(st *catalog.State, v *catalogv1.Volume) string
}

// Monitor reports the health and availability of a volume.
type Monitor interface {
	// Health returns the volume's health and advice on what to do about it, which may be nil.
	Health(st *catalog.State, v *catalogv1.Volume) (health argonv1.VolumeHealth, advice *argonv1.Hint)
	// Warnings lists risks that Health does not report, for the cluster's status.
	Warnings(st *catalog.State, v *catalogv1.Volume) []*argonv1.Hint
	// Created reports whether a caller can stop waiting for a new volume's creation. That is the
	// case when the volume is complete, or when creation cannot currently make further progress.
	Created(st *catalog.State, v *catalogv1.Volume) bool
	// CreationWarnings lists what a new volume still lacks.
	CreationWarnings(st *catalog.State, v *catalogv1.Volume) []string
	// Unavailable returns the reason why no server can serve the volume now, or "" if some server
	// can. The reason is phrased so that it can follow the volume's name in a sentence.
	Unavailable(st *catalog.State, v *catalogv1.Volume) string
	// StartBlocker returns why a workload that uses the volume must not be assigned to a server
	// yet, or "" if it may be.
	StartBlocker(st *catalog.State, v *catalogv1.Volume) string
	// AttachBlocker returns the reason why the store does not allow a server to attach the volume,
	// or "" if the store allows it. The caller is responsible for checking whether the volume is
	// already attached elsewhere.
	AttachBlocker(st *catalog.State, v *catalogv1.Volume, serverID string) string
}

// Pass holds the inputs of one planning pass of the controller.
type Pass struct {
	// State is the catalog state, including the effects of the actions that were planned earlier in
	// this pass.
	State *catalog.State
	Now   time.Time
	Scheduler
}

// Scheduler is the interface through which a driver calls the controller. A driver uses it to
// request that a volume be planned again. A driver also uses it to check the servers' capacity and
// the limits on copying data between servers. All volumes and images share that capacity and those
// limits.
type Scheduler interface {
	// LostPastGrace reports whether a server was removed, or has been lost for longer than the
	// grace period. If the server is lost but the grace period has not ended yet, the controller
	// plans the volume again when the period ends.
	LostPastGrace(serverID string) bool
	// Wait asks the controller to plan the volume again in its next pass. It does not block.
	Wait()
	// ChooseServers returns up to count servers for new replicas of v. The last argument lists the
	// servers that keep their existing replicas of v.
	ChooseServers(v *catalogv1.Volume, count int, stay []string) []string
	// Throttled reports whether this planning pass has reached its limit on starting copies of
	// replicas from the given server. The server is one whose replicas are being evacuated.
	Throttled(from string) bool
	// ReserveCopy reports whether volume v may be copied to the given target servers now. If so, it
	// counts the copies against the limits on copying data between servers. The second argument is
	// the ID of the server whose replicas are being evacuated. If that ID is "", no limit applies.
	ReserveCopy(v *catalogv1.Volume, from string, to []string) bool
}

// Description holds the texts that describe a store to users.
type Description struct {
	// Name is the engine's name. For a built-in store, it is also the value of the --store flag.
	Name string
	// Summary is the one-line description in a volume's details.
	Summary string
	// Limits describes the store's limitations in the error for an unsupported operation. In that
	// message, the text follows the words "is a NAME volume, which".
	Limits string
}

// Capabilities are the features that a store offers for its volumes.
type Capabilities struct {
	// Replication means that a volume has replicas on the cluster's servers that can be added,
	// replaced and moved.
	Replication bool
	// Local means that a volume has one replica, which stays on the server that created it. Only
	// that server can attach the volume. A store that is neither replicated nor local keeps no
	// replicas on the servers.
	Local bool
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
	// MasksErrors means that the store makes I/O wait until a fault is repaired. If MasksErrors is
	// false, the guest sees I/O errors instead.
	MasksErrors bool
}

// Default is the store of a volume whose record does not specify one.
const Default = argonv1.VolumeStore_VOLUME_STORE_MIRROR

// DefaultLocal is the store that is used when a workload requests a local volume.
const DefaultLocal = argonv1.VolumeStore_VOLUME_STORE_LOCAL

// Lookup returns the driver of a store, or nil and false if the store is unknown. A new store is
// registered by adding a case here.
func Lookup(store argonv1.VolumeStore) (Driver, bool) {
	switch cmp.Or(store, Default) {
	case argonv1.VolumeStore_VOLUME_STORE_MIRROR:
		return replicaStore{}, true
	case argonv1.VolumeStore_VOLUME_STORE_LOCAL:
		return replicaStore{local: true}, true
	case argonv1.VolumeStore_VOLUME_STORE_CEPH:
		return cephStore{}, true
	}
	return nil, false
}

// lookupOrDefault treats an unknown store like the default store, so that its volumes still count
// in drain and shutdown checks.
func lookupOrDefault(store argonv1.VolumeStore) Driver {
	d, ok := Lookup(store)
	if !ok {
		d, _ = Lookup(Default)
	}
	return d
}

// For returns the driver of a volume's store. A nil volume and a volume of an unknown store get the
// driver of the default store.
func For(v *catalogv1.Volume) Driver { return lookupOrDefault(v.GetStore()) }

// ForStore returns the capabilities of a store. An unknown store has those of the default store.
func ForStore(store argonv1.VolumeStore) Capabilities { return lookupOrDefault(store).Capabilities() }

// Of returns the capabilities of a volume's store. A nil volume has those of the default store.
func Of(v *catalogv1.Volume) Capabilities { return ForStore(v.GetStore()) }

// Home returns the ID of the only server that can attach a volume, or "" if any server can.
func Home(v *catalogv1.Volume) (serverID string) {
	if Of(v).Local && len(v.GetReplicas()) > 0 {
		return v.GetReplicas()[0].GetServerId()
	}
	return ""
}
