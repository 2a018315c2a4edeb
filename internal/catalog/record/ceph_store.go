package record

import (
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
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
func OSDsOn(s *argonv1.Store, serverID string) (disks []*argonv1.CephDisk) {
	for _, d := range s.GetDeployment().GetDisks() {
		if d.GetServerId() == serverID {
			disks = append(disks, d)
		}
	}
	return disks
}

// MonitorOn returns a store's monitor on a server, or nil.
func MonitorOn(s *argonv1.Store, serverID string) *argonv1.CephMonitor {
	for _, m := range s.GetDeployment().GetMonitors() {
		if m.GetServerId() == serverID {
			return m
		}
	}
	return nil
}

// RunsCeph reports whether a server has any of a store's daemons.
func RunsCeph(s *argonv1.Store, serverID string) bool {
	return MonitorOn(s, serverID) != nil || len(OSDsOn(s, serverID)) > 0
}

// DropCephServers deletes the monitors and disks of the selected servers from a deployment.
func DropCephServers(d *argonv1.CephDeployment, drop func(serverID string) bool) {
	d.Monitors = slices.DeleteFunc(d.Monitors, func(m *argonv1.CephMonitor) bool { return drop(m.GetServerId()) })
	d.Disks = slices.DeleteFunc(d.Disks, func(disk *argonv1.CephDisk) bool { return drop(disk.GetServerId()) })
}
