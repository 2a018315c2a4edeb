// Package cephrecord finds, interprets and updates the catalog's records of Ceph stores. It does not
// contact Ceph.
package cephrecord

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// The phases of an OSD, in order.
const (
	OSDFormatting = argonv1.CephDiskPhase_CEPH_DISK_PHASE_FORMATTING
	OSDActive     = argonv1.CephDiskPhase_CEPH_DISK_PHASE_ACTIVE
	OSDDraining   = argonv1.CephDiskPhase_CEPH_DISK_PHASE_DRAINING
	OSDDrained    = argonv1.CephDiskPhase_CEPH_DISK_PHASE_DRAINED
	OSDStopping   = argonv1.CephDiskPhase_CEPH_DISK_PHASE_STOPPING
	OSDErasing    = argonv1.CephDiskPhase_CEPH_DISK_PHASE_ERASING
)

// The health of a store.
const (
	StoreHealthy     = argonv1.StoreHealth_STORE_HEALTH_HEALTHY
	StoreDegraded    = argonv1.StoreHealth_STORE_HEALTH_DEGRADED
	StoreUnavailable = argonv1.StoreHealth_STORE_HEALTH_UNAVAILABLE
)

// OSDName returns the name of a store's disk, such as "osd.3".
func OSDName(d *argonv1.CephDisk) string { return fmt.Sprintf("osd.%d", d.GetOsd()) }

// OSDsOn returns a store's disks on a server.
func OSDsOn(s *catalogv1.Store, serverID string) (disks []*argonv1.CephDisk) {
	for _, d := range s.GetDeployment().GetDisks() {
		if d.GetServerId() == serverID {
			disks = append(disks, d)
		}
	}
	return disks
}

// MonitorOn returns a store's monitor on a server, or nil.
func MonitorOn(s *catalogv1.Store, serverID string) *argonv1.CephMonitor {
	for _, m := range s.GetDeployment().GetMonitors() {
		if m.GetServerId() == serverID {
			return m
		}
	}
	return nil
}

// RunsCeph reports whether a server has any of a store's daemons.
func RunsCeph(s *catalogv1.Store, serverID string) bool {
	return MonitorOn(s, serverID) != nil || len(OSDsOn(s, serverID)) > 0
}

// DropCephServers deletes the monitors and disks of the selected servers from a deployment.
func DropCephServers(d *argonv1.CephDeployment, drop func(serverID string) bool) {
	d.Monitors = slices.DeleteFunc(d.Monitors, func(m *argonv1.CephMonitor) bool { return drop(m.GetServerId()) })
	d.Disks = slices.DeleteFunc(d.Disks, func(disk *argonv1.CephDisk) bool { return drop(disk.GetServerId()) })
}

// DeployedStore returns the store whose daemons run on the cluster's servers, or nil. There is at
// most one, because monitors have fixed ports.
func DeployedStore(st *catalog.State) *catalogv1.Store {
	for s := range st.Stores.Values() {
		if s.GetDeployment() != nil {
			return s
		}
	}
	return nil
}

// ChangeStore applies change to the current record of a store, and returns the result. It writes the
// record only if it differs, because every server receives it. change may be called more than once.
func ChangeStore(ctx context.Context, s *catalog.Store, id string, change func(*catalogv1.Store)) (*catalogv1.Store, error) {
	return s.Stores.Update(ctx, id, func(next *catalogv1.Store) error {
		old := proto.CloneOf(next)
		if change(next); proto.Equal(old, next) {
			return catalog.ErrUnchanged
		}
		return nil
	})
}

// The TCP ports of Ceph's daemons. The range is Ceph 16's default. Ceph 18's default range would
// include Argon's own ports.
const (
	MonitorPort       = 3300
	LegacyMonitorPort = 6789
	FirstDaemonPort   = 6800
	LastDaemonPort    = 7300
)

// Encrypted reports whether Argon has deployed a store and has encrypted all of its disks.
func Encrypted(s *catalogv1.Store) bool {
	disks := s.GetDeployment().GetDisks()
	return len(disks) > 0 && !slices.ContainsFunc(disks, func(d *argonv1.CephDisk) bool { return d.GetKeyId() == "" })
}
