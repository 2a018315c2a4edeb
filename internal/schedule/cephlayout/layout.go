// Package cephlayout decides where the monitors and the data of a deployed Ceph store belong. It does no I/O. Package
// controller/cephstore carries out the decisions.
package cephlayout

import (
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// bulkBytes is the raw capacity from which pools start with their full number of placement groups.
const bulkBytes = 100 << 30

// evacuates reports whether a disk's data should move to other disks.
func evacuates(st *catalog.State, d *argonv1.CephDisk) bool {
	server := st.Servers.Get(d.GetServerId())
	return d.GetLeaving() || server == nil || server.GetDrain().GetEvacuate()
}

// DataServers returns the servers that have a disk that stays in the store.
func DataServers(st *catalog.State, s *catalogv1.Store) (servers []*argonv1.Server) {
	for _, d := range s.GetDeployment().GetDisks() {
		if server := st.Servers.Get(d.GetServerId()); !evacuates(st, d) && !slices.Contains(servers, server) {
			servers = append(servers, server)
		}
	}
	return servers
}

// zoneAt returns the first levels of a server's zone, joined by a character that CRUSH allows.
func zoneAt(s *argonv1.Server, depth int) string {
	levels := strings.Split(s.GetZone(), "/")
	return strings.Join(levels[:min(depth, len(levels))], ".")
}

// ZoneDepth returns the outermost level of nested zones that has a zone for each replica, or 0 if
// there is none. A server without a zone counts as a zone of its own.
func ZoneDepth(st *catalog.State, s *catalogv1.Store) int {
	servers, deepest := DataServers(st, s), 0
	for _, server := range servers {
		if zone := server.GetZone(); zone != "" {
			deepest = max(deepest, strings.Count(zone, "/")+1)
		}
	}
	for depth := 1; depth <= deepest; depth++ {
		zones := map[string]bool{}
		for _, server := range servers {
			zones[LocationAt(server, depth).Zone] = true
		}
		if len(zones) >= int(s.GetDeployment().GetReplicas()) {
			return depth
		}
	}
	return 0
}

// LocationAt returns a server's position in a CRUSH hierarchy whose zones have the given depth.
func LocationAt(s *argonv1.Server, depth int) deploy.Location {
	return deploy.LocationOf(s.GetMeta().GetName(), zoneAt(s, depth))
}

// Location returns a server's position in a store's CRUSH hierarchy.
func Location(st *catalog.State, s *catalogv1.Store, server *argonv1.Server) deploy.Location {
	return LocationAt(server, ZoneDepth(st, s))
}

// Layout returns the desired distribution of a deployed store's data.
func Layout(st *catalog.State, s *catalogv1.Store) deploy.Layout {
	var capacity uint64
	for _, d := range s.GetDeployment().GetDisks() {
		capacity += d.GetSizeBytes()
	}
	layout := deploy.Layout{Replicas: s.GetDeployment().GetReplicas(), FailureDomain: "host", Bulk: capacity >= bulkBytes}
	if ZoneDepth(st, s) > 0 {
		layout.FailureDomain = "zone"
	}
	return layout
}

// DiskStep is the next step in a disk's life cycle.
type DiskStep struct {
	// IfSafe makes the step wait until Ceph reports that the OSD is safe to destroy.
	IfSafe bool
	// Verb is the "ceph osd" subcommand to run, if any.
	Verb string
	// Phase is the phase to record afterwards, if any.
	Phase argonv1.CephDiskPhase
}

// PlanDisk decides the leader's next step for a disk. The evacuation of a server is reversible, so
// it stops at OSDDrained.
func PlanDisk(st *catalog.State, d *argonv1.CephDisk, osd deploy.OSDState) DiskStep {
	remove := d.GetLeaving() || !st.Servers.Has(d.GetServerId())
	switch phase := d.GetPhase(); {
	case phase == cephrecord.OSDFormatting && remove:
		return DiskStep{Phase: cephrecord.OSDStopping}
	case phase == cephrecord.OSDActive && evacuates(st, d):
		return DiskStep{Phase: cephrecord.OSDDraining}
	case (phase == cephrecord.OSDDraining || phase == cephrecord.OSDDrained) && !evacuates(st, d):
		return DiskStep{Verb: "in", Phase: cephrecord.OSDActive}
	case (phase == cephrecord.OSDDraining || phase == cephrecord.OSDDrained) && osd.In:
		return DiskStep{Verb: "out", Phase: cephrecord.OSDDraining}
	case phase == cephrecord.OSDDraining:
		return DiskStep{IfSafe: true, Phase: cephrecord.OSDDrained}
	case phase == cephrecord.OSDDrained && remove:
		return DiskStep{IfSafe: true, Phase: cephrecord.OSDStopping}
	case phase == cephrecord.OSDStopping && !osd.Exists:
		return DiskStep{Phase: cephrecord.OSDErasing}
	case phase == cephrecord.OSDStopping && !osd.Up:
		return DiskStep{IfSafe: true, Verb: "purge", Phase: cephrecord.OSDErasing}
	}
	return DiskStep{}
}
