package apiview

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// osdViews returns views of a server's disks in the deployed store.
func osdViews(st *catalog.State, s *argonv1.Server) (views []*argonv1.DiskView) {
	store := cephrecord.DeployedStore(st)
	for _, d := range cephrecord.OSDsOn(store, s.GetMeta().GetId()) {
		name, problem := cephrecord.OSDName(d), d.GetProblem()
		if d.GetPhase() == cephrecord.OSDActive && !d.GetUp() && d.GetUsedBytes() > 0 { // A new OSD has no usage until it has started.
			problem = cmp.Or(problem, "the OSD is down")
		}
		views = append(views, &argonv1.DiskView{
			Server: s.GetMeta().GetName(), Store: store.GetMeta().GetName(), Phase: d.GetPhase(),
			WaitingFor: d.GetWaitingFor(),
			Disk:       &argonv1.Disk{Name: name, Id: d.GetUuid(), Path: d.GetPath(), Leaving: d.GetLeaving(), Problem: problem},
			Usage: &argonv1.DiskUsage{
				Name: name, TotalBytes: d.GetSizeBytes(),
				FreeBytes: d.GetSizeBytes() - min(d.GetSizeBytes(), d.GetUsedBytes()),
			},
		})
	}
	return views
}

// CephDependencies names the monitor and the disks on a server that the deployed store still needs.
func CephDependencies(st *catalog.State, serverID string) (needed []string) {
	store := cephrecord.DeployedStore(st)
	suffix := " of store " + store.GetMeta().GetName()
	if m := cephrecord.MonitorOn(store, serverID); m != nil {
		needed = append(needed, "monitor "+m.GetName()+suffix)
	}
	for _, d := range cephrecord.OSDsOn(store, serverID) {
		if d.GetPhase() < cephrecord.OSDDrained {
			needed = append(needed, "disk "+cephrecord.OSDName(d)+suffix)
		}
	}
	return needed
}

// StoreWarnings returns a warning for each Ceph store that needs attention.
func StoreWarnings(st *catalog.State) (warnings []Warning) {
	for _, s := range resource.SortedRecords(&st.Stores) {
		if status := s.GetStatus(); status.GetHealth() > cephrecord.StoreHealthy {
			health := record.FormatEnum(status.GetHealth())
			warnings = append(warnings,
				About("store-"+health, s, record.Hintf("store %s is %s: %s", s.GetMeta().GetName(), health,
					status.GetDetail())))
		}
	}
	return warnings
}
