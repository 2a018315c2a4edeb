package apiview

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// SoleImageCopies returns the names of the images whose only copy is on the given server.
func SoleImageCopies(st *catalog.State, serverID string) []string {
	var names []string
	for _, i := range resource.SortByName(st.ImagesOn(serverID)) {
		if onlyCopy(st, i, serverID) {
			names = append(names, record.QualifiedName(i))
		}
	}
	return names
}

// onlyCopy reports whether a server has the only complete copy of an image. Copies on removed
// servers are ignored.
func onlyCopy(st *catalog.State, i *catalogv1.Image, serverID string) bool {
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

// diskViews returns views of a server's disks, including the impact of each disk's failure.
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
			return o == r || !placement.Alive(st, o.GetServerId()) || record.Unreadable(st.Servers.Get(o.GetServerId()), o)
		})
		switch {
		case !record.InSync(r):
		case len(others) == 0:
			view.VolumesLostOnFailure = append(view.VolumesLostOnFailure, record.QualifiedName(v))
		case len(others) == 1:
			view.VolumesLeftWithOneReplica = append(view.VolumesLeftWithOneReplica, record.QualifiedName(v))
		}
	}
	return views
}

// diskFullWarningDays is how many days in advance a disk that is filling up triggers a warning.
const diskFullWarningDays = 14

func diskWarnings(st *catalog.State, s *argonv1.Server) (w []Warning) {
	for _, d := range s.GetDisks() {
		id := s.GetMeta().GetId() + "/" + record.DiskName(d)
		which := record.DescribeDisk(d) + " on server " + s.GetMeta().GetName()
		switch days, grows := record.DaysLeft(record.DiskUsage(st.Usage.Get(s.GetMeta().GetId()), record.DiskName(d))); {
		case !record.DiskHealthy(d):
			w = append(w, Warning{Key: "disk-failed/" + id, Hint: record.PrefixHint(which+" is not used: ", diskProblem(d))})
		case grows && days < diskFullWarningDays:
			w = append(w, Warning{
				Key: "disk-filling/" + id,
				Hint: record.Hint(fmt.Sprintf("%s will be full within %s at the current rate",
					which, english.Plural(int(days)+1, "day", "")), resource.Remedy(resource.ActionList, "disk", "")),
			})
		}
	}
	return w
}

// shutdownWaits lists the reasons, other than workloads, why a drained server cannot be powered
// off.
func shutdownWaits(st *catalog.State, s *argonv1.Server) (waits []string) {
	id, drain := s.GetMeta().GetId(), s.GetDrain()
	for _, risk := range placement.ShutdownRisks(st, id) {
		evacuated := risk.Data && drain.GetEvacuate() // the pending evacuation is listed instead of this risk
		if !evacuated && (risk.Temporary || !drain.GetAllowDowntime()) {
			waits = append(waits, risk.Text)
		}
	}
	for _, v := range resource.SortByName(st.VolumesOn(id)) {
		if resource.IsConnected(st, v) && v.GetAttachment().GetServerId() == id && !drain.GetAllowDowntime() {
			waits = append(waits, fmt.Sprintf("volume %s is in use on this server by an NBD client, an export or an import",
				record.QualifiedName(v)))
		}
	}
	return waits
}

// standbyWaits lists the standbys that a drain has yet to replace. It does not wait for a machine that cannot get one.
func standbyWaits(st *catalog.State, serverID string) (waits []string) {
	machines := slices.AppendSeq(slices.Collect(st.MachinesWithStandbyOn(serverID)), st.MachinesUnprotectedBy(serverID))
	for _, m := range slices.Compact(resource.SortByName(slices.Values(machines))) {
		building := record.StandbyOf(m).GetPhase() < record.StandbyValid && record.Running(m) && workload.StandbyBlocker(st, m) == ""
		if building || record.StandbyServer(m) == serverID {
			waits = append(waits, fmt.Sprintf("machine %s waits for a new standby", record.QualifiedName(m)))
		}
	}
	return waits
}

// DrainBlockers lists what a drain is still waiting for. When the list is empty, the server can be
// powered off.
func DrainBlockers(st *catalog.State, s *argonv1.Server) []*argonv1.Hint {
	if s.GetDrain() == nil {
		return nil
	}
	id := s.GetMeta().GetId()
	var left []*argonv1.Hint
	ledger := placement.NewLedger(st)
	for _, m := range resource.SortByName(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id {
			left = append(left, record.Hintf("%s %s %s", record.Noun(m), record.QualifiedName(m), machineWaits(ledger, s, m)))
		}
	}
	left = append(left, resource.PlainHints(slices.Concat(standbyWaits(st, id), shutdownWaits(st, s)))...)
	if !s.GetDrain().GetEvacuate() {
		return left
	}
	for _, v := range resource.SortByName(st.VolumesOn(id)) {
		for _, r := range v.GetReplicas() {
			if r.GetServerId() == id {
				left = append(left, record.PrefixHint(fmt.Sprintf("replica of volume %s ", record.QualifiedName(v)),
					replicaWaits(st, v, r)))
			}
		}
	}
	for _, i := range resource.SortByName(st.ImagesOn(id)) {
		left = append(left, record.Hintf("copy of image %s", record.QualifiedName(i)))
	}
	return append(left, resource.PlainHints(driver.Deployed(st).Needs(id))...)
}

// machineWaits describes why a machine is still on a drained server.
func machineWaits(l *placement.Ledger, s *argonv1.Server, m *catalogv1.Machine) string {
	switch {
	case m.GetAssignment().GetMigration() != nil:
		return "is being live-migrated"
	case m.GetAssignment().GetMove() != nil:
		return "is moving"
	case workload.DrainMigrationCanceled(s, m.GetAssignment()):
		return "cannot move: its migration was cancelled"
	}
	if _, err := workload.Place(l, m); err != nil {
		return "cannot move: " + err.Error()
	}
	if err := workload.TargetFailure(l.State(), m); err != nil {
		return "cannot move: " + err.Error()
	}
	if l.State().AwaitsTarget(m) {
		return "waits for server " + resource.ServerName(l.State(), m.GetFailoverTarget().GetServerId()) +
			" to unpack its image"
	}
	for other := range l.State().InstancesOf(m.GetInstanceOf().GetAppId()) {
		if record.Healthy(m) && record.ToRun(other) && !record.Healthy(other) {
			return "is queued to move, and waits for instance " + other.GetMeta().GetName() + " to become healthy"
		}
	}
	return "is queued to move"
}

// replicaWaits describes why a replica has not yet left its server.
func replicaWaits(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica) *argonv1.Hint {
	if record.BeingRemoved(r) {
		return record.Hint("is being deleted")
	}
	good := 0
	var copying []string
	for _, o := range v.GetReplicas() {
		switch s := st.Servers.Get(o.GetServerId()); {
		case o == r || s.GetDrain().GetEvacuate():
		case record.InSync(o) && placement.Alive(st, o.GetServerId()):
			good++
		case o.GetState() == creating || o.GetState() == outOfSync:
			copying = append(copying, resource.ServerName(st, o.GetServerId()))
		}
	}
	switch {
	case good >= int(v.GetDesiredReplicas()):
		return record.Hint("is about to be removed")
	case len(copying) > 0:
		return record.Hint("is waiting for the new replica on " + strings.Join(copying, ", "))
	}
	return record.Hint("is waiting for a server with capacity for a replacement",
		resource.RemedyWith(resource.ActionUpdate, "volume", record.QualifiedName(v), "fewer-replicas"))
}

// RemovalRisks lists the consequences of forcibly removing a server.
func RemovalRisks(st *catalog.State, s *argonv1.Server) []string {
	id := s.GetMeta().GetId()
	var costs, moved, lost, unknown, fewer []string
	local := map[string]bool{}
	for v := range st.VolumesOn(id) {
		if driver.Home(v) != id {
			continue
		}
		for m := range st.MachinesOf(v.GetMeta().GetId()) {
			local[record.QualifiedName(m)] = true
		}
	}
	tied := slices.Sorted(maps.Keys(local))
	for _, m := range resource.SortByName(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id && !local[record.QualifiedName(m)] {
			moved = append(moved, record.QualifiedName(m))
		}
	}
	for _, v := range resource.SortByName(st.VolumesOn(id)) {
		if v.GetRemoving() || !slices.Contains(record.ReplicaServers(v), id) {
			continue
		}
		switch {
		case v.GetRecovery() != nil:
			unknown = append(unknown, record.QualifiedName(v))
		case placement.HasOnlyInSyncReplica(st, v, id):
			lost = append(lost, record.QualifiedName(v))
		default:
			fewer = append(fewer, record.QualifiedName(v))
		}
	}
	if names := MayStillRun(st, s); len(names) > 0 {
		costs = append(costs, "can run twice unless the server is powered off: "+describe.Names("workload", names))
	}
	if len(lost) > 0 {
		costs = append(costs, "permanently lost, because no other replica is in sync: "+describe.Names("volume", lost))
	}
	if len(unknown) > 0 {
		costs = append(costs, "can lose data, because the server may have the newest replica: "+describe.Names("volume", unknown))
	}
	if images := SoleImageCopies(st, id); len(images) > 0 {
		costs = append(costs, "permanently lost, because no other server has a copy: "+describe.Names("image", images))
	}
	if len(tied) > 0 {
		costs = append(costs, "cannot be restarted, because local disks are lost: "+describe.Names("machine", tied))
	}
	if len(moved) > 0 {
		costs = append(costs, "restarted on another server, if the disks are still available: "+describe.Names("machine", moved))
	}
	if len(fewer) > 0 {
		costs = append(costs, "rebuilt from the other replicas: "+describe.Names("volume", fewer))
	}
	if needed := driver.Deployed(st).Needs(id); len(needed) > 0 {
		costs = append(costs, "rebuilt if Ceph has other replicas and a quorum, and otherwise lost: "+strings.Join(needed, ", "))
	}
	return costs
}
