package volumes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// This file asks the servers which replicas they have, and rebuilds the records of volumes from the answers.

// reportTimeout limits the wait for one server, which may have to flush its replicas.
const reportTimeout = 10 * time.Second

// Reporter describes this server's replicas to other servers.
type Reporter struct{ Env *resource.Env }

// ListReplicas implements peerv1connect.PeerServiceHandler.
func (r Reporter) ListReplicas(context.Context, *peerv1.ListReplicasRequest) (*peerv1.ListReplicasResponse, error) {
	return r.Env.Volumes.Report()
}

// Inventory holds the replicas of all servers.
type Inventory struct {
	st              *catalog.State
	reports         map[string][]mirror.Report // by volume ID
	unreadable      map[string][]string        // server IDs by volume ID
	silent, partial []string
}

// TakeInventory asks the servers of st for their replicas.
func TakeInventory(ctx context.Context, env *resource.Env, st *catalog.State) *Inventory {
	responses := resource.AskServers(ctx, env, reportTimeout, Reporter{env}.ListReplicas, peer.Server.ListReplicas)
	inv := &Inventory{st: st, reports: map[string][]mirror.Report{}, unreadable: map[string][]string{}}
	for _, s := range resource.SortByName(st.Servers.Values()) {
		if !s.GetWitness() {
			inv.add(s, responses[s.GetMeta().GetId()])
		}
	}
	return inv
}

// add records a server's response, which is nil if there was none.
func (inv *Inventory) add(s *argonv1.Server, res *peerv1.ListReplicasResponse) {
	id := s.GetMeta().GetId()
	if res == nil {
		inv.silent = append(inv.silent, id)
		return
	}
	partial := slices.ContainsFunc(s.GetDisks(), func(d *argonv1.Disk) bool {
		return !d.GetLeaving() && !slices.Contains(res.GetDisks(), record.DiskName(d))
	})
	for _, r := range res.GetReplicas() {
		if !mirror.Plausible(r) || resource.CheckName("disk", r.GetDisk()) != nil {
			partial = true
			continue
		}
		report := mirror.Report{FoundReplica: r, ServerID: id, Confined: record.Confined(s)}
		inv.reports[r.GetVolumeId()] = append(inv.reports[r.GetVolumeId()], report)
	}
	for _, volumeID := range res.GetUnreadableVolumeIds() {
		inv.unreadable[volumeID] = append(inv.unreadable[volumeID], id)
	}
	if partial {
		inv.partial = append(inv.partial, id)
	}
}

func (inv *Inventory) survey(v *catalogv1.Volume) mirror.Survey {
	id := v.GetMeta().GetId()
	return mirror.Survey{Reports: inv.reports[id], Silent: slices.Concat(inv.silent, inv.unreadable[id]), Partial: inv.partial}
}

// Recover rebuilds the record of a volume that awaits its recovery, and returns the event that reports the result. If
// that is not possible yet, it records the reason in v and returns nil.
func (inv *Inventory) Recover(v *catalogv1.Volume, now time.Time) *argonv1.Event {
	survey := inv.survey(v)
	verdict := survey.Judge(v)
	if id := inv.deletedOnPurpose(v, verdict); id != 0 {
		verdict = mirror.Verdict{Unknown: id}
	}
	used := slices.ContainsFunc(survey.Reports, func(r mirror.Report) bool { return r.GetSealedEpoch() > 0 })
	switch {
	case v.GetEpoch() == 0 && !record.AnyInSync(v) && !used && len(verdict.Await) == 0:
		v.Recovery = nil
		return record.VolumeEvent(v, argonv1.Severity_SEVERITY_INFO, "volume-recovered", "the volume's creation continues")
	case holdsSuspendedMemory(inv.st, v) && len(verdict.Await) == 0 && !untouched(v, survey, verdict):
		v.Recovery.Obstacle = record.Hint(staleMemory)
		return nil
	case verdict.Source == nil:
		v.Recovery.Obstacle = inv.describeObstacle(v, verdict)
		return nil
	}
	notes := survey.Rebuild(v, *verdict.Source, now)
	for _, id := range verdict.Gone {
		notes = append(notes, fmt.Sprintf("replica %d no longer exists, so any writes that only it had are lost", id))
	}
	severity := argonv1.Severity_SEVERITY_INFO
	if len(notes) > 0 {
		severity = argonv1.Severity_SEVERITY_WARNING
	}
	notes = slices.Insert(notes, 0, "record rebuilt from the replica on server "+resource.ServerName(inv.st, verdict.Source.ServerID))
	return record.VolumeEvent(v, severity, "volume-recovered", fieldlimit.Truncate(strings.Join(notes, "; ")))
}

// staleMemory explains why the memory of a suspended machine must not be used.
const staleMemory = "its machine may have run since the catalog was saved, so the memory may not match the disks: " +
	"force the machine to stop, and start it again"

func holdsSuspendedMemory(st *catalog.State, v *catalogv1.Volume) bool {
	return record.ForSuspend(st.Checkpoints.Get(v.GetCheckpointId()))
}

// untouched reports whether a volume still has all its replicas, and was not attached after its record was saved.
func untouched(v *catalogv1.Volume, survey mirror.Survey, verdict mirror.Verdict) bool {
	attached := slices.ContainsFunc(survey.Trusted(v), func(r mirror.Report) bool { return r.GetSealedEpoch() > v.GetEpoch() })
	return verdict.Source != nil && len(verdict.Gone) == 0 && !attached
}

// deletedOnPurpose returns a missing replica that a move to Ceph may have deleted together with all others that were
// reachable. The remaining replicas would then be out of date.
func (inv *Inventory) deletedOnPurpose(v *catalogv1.Volume, verdict mirror.Verdict) (id uint32) {
	if inv.st.Stores.Len() == 0 || len(inv.survey(v).Trusted(v)) >= int(v.GetDesiredReplicas()) {
		return 0
	}
	for _, id := range verdict.Gone {
		if inv.st.Servers.Has(record.Replica(v, id).GetServerId()) {
			return id
		}
	}
	return 0
}

// describeObstacle explains a verdict that has no source.
func (inv *Inventory) describeObstacle(v *catalogv1.Volume, verdict mirror.Verdict) *argonv1.Hint {
	reports := inv.survey(v).Reports
	var text string
	switch {
	case len(verdict.Await) > 0 && slices.Contains(inv.unreadable[v.GetMeta().GetId()], verdict.Await[0]):
		text = fmt.Sprintf("server %s cannot open its replica, which may be newer: see that server's log",
			resource.ServerName(inv.st, verdict.Await[0]))
	case len(verdict.Await) > 0 && slices.Contains(inv.partial, verdict.Await[0]):
		text = fmt.Sprintf("a missing disk of server %s may have a newer replica: reconnect the disk, or remove it if it is lost",
			resource.ServerName(inv.st, verdict.Await[0]))
	case len(verdict.Await) > 0:
		text = fmt.Sprintf("server %s may have a newer replica than the catalog knows: rejoin and start it, or remove it if it is lost",
			resource.ServerName(inv.st, verdict.Await[0]))
	case v.GetMove() != nil:
		store := v.GetMove().GetStore()
		return record.Hint("its replicas are missing, so its move to store "+store+" has probably finished",
			resource.RemedyWith(resource.ActionChooseReplica, "volume", v.GetMeta().GetName(), store))
	case len(reports) == 0:
		return record.Hint("no server has a replica: first rejoin any server that joined after the catalog was saved; "+
			"otherwise the volume was removed or moved to Ceph since, or its disks are lost",
			resource.Remedy(resource.ActionRemoveLost, "volume", v.GetMeta().GetName()))
	case verdict.Unknown != 0:
		text = "it had another replica, which may be newer, and which no server with the vote role has"
	default:
		text = "no usable replica is known to have all writes"
	}
	best, ok := newestComplete(inv.survey(v).Trusted(v))
	if !ok || holdsSuspendedMemory(inv.st, v) {
		return record.Hint(text)
	}
	server := resource.ServerName(inv.st, best.ServerID)
	return record.Hint(text+"; the newest trusted replica is on server "+server,
		resource.RemedyWith(resource.ActionChooseReplica, "volume", v.GetMeta().GetName(), server))
}

// newestComplete returns the usable replica that was in sync most recently.
func newestComplete(reports []mirror.Report) (best mirror.Report, ok bool) {
	for _, r := range reports {
		if r.GetComplete() && (!ok || r.GetRosterGeneration() > best.GetRosterGeneration()) {
			best, ok = r, true
		}
	}
	return best, ok
}
