package apiview

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// HasOnlyInSyncReplica reports whether a server has the only replica in sync. Those of
// servers that were removed count for nothing, though the record may list them
// a moment longer.
func HasOnlyInSyncReplica(st *catalog.State, v *argonv1.Volume, serverID string) bool {
	here, elsewhere := false, false
	for _, r := range v.GetReplicas() {
		switch {
		case !record.InSync(r):
		case r.GetServerId() == serverID:
			here = true
		case st.Servers.Get(r.GetServerId()) != nil:
			elsewhere = true
		}
	}
	return here && !elsewhere
}

// SoleImageCopies names the images of which a server has the only copy.
func SoleImageCopies(st *catalog.State, serverID string) []string {
	var names []string
	for _, i := range ops.SortByName(st.ImagesOn(serverID)) {
		if onlyCopy(st, i, serverID) {
			names = append(names, i.GetMeta().GetName())
		}
	}
	return names
}

// onlyCopy tells of an image's copies what HasOnlyInSyncReplica does of replicas.
func onlyCopy(st *catalog.State, i *argonv1.Image, serverID string) bool {
	here, elsewhere := false, false
	for _, c := range i.GetCopies() {
		switch {
		case !c.GetReady():
		case c.GetServerId() == serverID:
			here = true
		case st.Servers.Get(c.GetServerId()) != nil:
			elsewhere = true
		}
	}
	return here && !elsewhere && !i.GetRemoving()
}

// diskViews are a server's disks, with what their failure would leave.
func diskViews(st *catalog.State, s *argonv1.Server) (views []*argonv1.DiskView) {
	id, byName := s.GetMeta().GetId(), map[string]*argonv1.DiskView{}
	for _, d := range s.GetDisks() {
		name := record.DiskName(d)
		byName[name] = &argonv1.DiskView{Server: s.GetMeta().GetName(), Disk: d, Usage: record.DiskUsage(st.Usage.Get(id), name)}
		views = append(views, byName[name])
	}
	for v, r := range placement.ReplicasOn(st, id) {
		view := byName[record.DiskOf(r)]
		if view == nil {
			continue
		}
		view.Replicas++
		others := slices.DeleteFunc(record.InSyncSet(v), func(o *argonv1.Replica) bool {
			return o == r || !placement.Alive(st, o.GetServerId()) || record.OnBadDisk(st.Servers.Get(o.GetServerId()), o)
		})
		switch {
		case !record.InSync(r):
		case len(others) == 0:
			view.VolumesLostOnFailure = append(view.VolumesLostOnFailure, v.GetMeta().GetName())
		case len(others) == 1:
			view.VolumesLeftWithOneReplica = append(view.VolumesLeftWithOneReplica, v.GetMeta().GetName())
		}
	}
	return views
}

// fullSoon is from how many days before it a full disk is warned of.
const fullSoon = 14

func diskWarnings(st *catalog.State, s *argonv1.Server) (w []string) {
	for _, d := range s.GetDisks() {
		which := record.DescribeDisk(d) + " on server " + s.GetMeta().GetName()
		switch days, grows := record.DaysLeft(record.DiskUsage(st.Usage.Get(s.GetMeta().GetId()), record.DiskName(d))); {
		case !record.Works(d):
			w = append(w, which+" is not used: "+d.GetProblem())
		case grows && days < fullSoon:
			w = append(w, fmt.Sprintf("%s is full within %s if it goes on so: see `argon disk ls`", which, english.Plural(int(days)+1, "day", "")))
		}
	}
	return w
}

// shutdownWaits lists what, apart from workloads, keeps a drained server from being switched off.
func shutdownWaits(st *catalog.State, s *argonv1.Server) (waits []string) {
	id, drain := s.GetMeta().GetId(), s.GetDrain()
	for _, risk := range placement.ShutdownRisks(st, id) {
		evacuated := risk.Data && drain.GetEvacuate() // the evacuation is listed instead
		if !evacuated && (risk.Temporary || !drain.GetAllowDowntime()) {
			waits = append(waits, risk.Text)
		}
	}
	for _, v := range ops.SortByName(st.VolumesOn(id)) {
		if ops.IsConnected(st, v) && v.GetAttachment().GetServerId() == id && !drain.GetAllowDowntime() {
			waits = append(waits, fmt.Sprintf("volume %s is in use on this server by `argon volume connect`, an export or an import", v.GetMeta().GetName()))
		}
	}
	return waits
}

// DrainBlockers lists what a drain still waits for. When it is empty, the server can be switched off.
func DrainBlockers(st *catalog.State, s *argonv1.Server) []string {
	if s.GetDrain() == nil {
		return nil
	}
	id := s.GetMeta().GetId()
	var left []string
	ledger := placement.NewLedger(st)
	for _, m := range ops.SortByName(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id {
			left = append(left, fmt.Sprintf("machine %s %s", m.GetMeta().GetName(), machineWaits(ledger, s, m)))
		}
	}
	left = append(left, shutdownWaits(st, s)...)
	if !s.GetDrain().GetEvacuate() {
		return left
	}
	for _, v := range ops.SortByName(st.VolumesOn(id)) {
		for _, r := range v.GetReplicas() {
			if r.GetServerId() == id {
				left = append(left, fmt.Sprintf("replica of volume %s %s", v.GetMeta().GetName(), replicaWaits(st, v, r)))
			}
		}
	}
	for _, i := range ops.SortByName(st.ImagesOn(id)) {
		left = append(left, fmt.Sprintf("copy of image %s", i.GetMeta().GetName()))
	}
	return left
}

// machineWaits says what keeps a machine on a drained server.
func machineWaits(l *placement.Ledger, s *argonv1.Server, m *argonv1.Machine) string {
	switch {
	case m.GetAssignment().GetMigration() != nil:
		return "is on its way, and runs"
	case m.GetAssignment().GetMove() != nil:
		return "is on its way"
	case workload.ToldToStay(s, m.GetAssignment()):
		return "stays: its migration was cancelled"
	}
	if _, err := machines.Place(l, m); err != nil {
		return "stays: " + err.Error()
	}
	return "waits for its turn"
}

// replicaWaits says what keeps a replica from leaving.
func replicaWaits(st *catalog.State, v *argonv1.Volume, r *argonv1.Replica) string {
	if record.BeingRemoved(r) {
		return "is being deleted"
	}
	good := 0
	var copying []string
	for _, o := range v.GetReplicas() {
		switch s := st.Servers.Get(o.GetServerId()); {
		case o == r || s.GetDrain().GetEvacuate():
		case record.InSync(o) && placement.Alive(st, o.GetServerId()):
			good++
		case o.GetState() == creating || o.GetState() == outOfSync:
			copying = append(copying, ops.ServerName(st, o.GetServerId()))
		}
	}
	switch {
	case good >= int(v.GetDesiredReplicas()):
		return "is about to leave"
	case len(copying) > 0:
		return "waits for the one on " + strings.Join(copying, ", ")
	}
	return "waits for a server that has room for another; to shrink the cluster, lower its replica count with `argon volume set --replicas`"
}

// removalRisks says what the removal of a server by force would cost.
func RemovalRisks(st *catalog.State, s *argonv1.Server) []string {
	id := s.GetMeta().GetId()
	var costs, moved, lost, fewer []string
	local := map[string]bool{}
	for v := range st.VolumesOn(id) {
		if driver.Home(v) != id {
			continue
		}
		for m := range st.MachinesOf(v.GetMeta().GetId()) {
			local[m.GetMeta().GetName()] = true
		}
	}
	tied := slices.Sorted(maps.Keys(local))
	for _, m := range ops.SortByName(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id && !local[m.GetMeta().GetName()] {
			moved = append(moved, m.GetMeta().GetName())
		}
	}
	for _, v := range ops.SortByName(st.VolumesOn(id)) {
		if v.GetRemoving() || !slices.Contains(record.ReplicaServers(v), id) {
			continue
		}
		if HasOnlyInSyncReplica(st, v, id) {
			lost = append(lost, v.GetMeta().GetName())
		} else {
			fewer = append(fewer, v.GetMeta().GetName())
		}
	}
	if len(lost) > 0 {
		costs = append(costs, "lost for good, as no other replica is in sync: "+ops.SummarizeNames("volume", lost))
	}
	if images := SoleImageCopies(st, id); len(images) > 0 {
		costs = append(costs, "lost for good, as no other server has a copy: "+ops.SummarizeNames("image", images))
	}
	if len(tied) > 0 {
		costs = append(costs, "started nowhere again, as their local disks are lost: "+ops.SummarizeNames("machine", tied))
	}
	if len(moved) > 0 {
		costs = append(costs, "started again elsewhere, where its disks are left: "+ops.SummarizeNames("machine", moved))
	}
	if len(fewer) > 0 {
		costs = append(costs, "copied anew from the other replicas: "+ops.SummarizeNames("volume", fewer))
	}
	return costs
}
