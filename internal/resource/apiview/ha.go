package apiview

import (
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// HaStatus returns the progress of a pause or resumption of high availability. It omits witnesses,
// which have no workloads, and the only server of a cluster, which never fences itself.
func HaStatus(st *catalog.State) *argonv1.HaStatus {
	status := &argonv1.HaStatus{Paused: st.Cluster.GetHaPaused()}
	paused := status.GetPaused() != nil
	for _, s := range resource.SortedRecords(&st.Servers) {
		switch {
		case s.GetUnfenced() == paused, s.GetWitness(), st.Servers.Len() == 1:
		case placement.Alive(st, s.GetMeta().GetId()):
			status.PendingServers = append(status.PendingServers, s.GetMeta().GetName())
		default:
			status.DownServers = append(status.DownServers, s.GetMeta().GetName())
		}
	}
	return status
}

// haWarnings warns that high availability is paused, and about lost servers that may still be
// running workloads.
func haWarnings(st *catalog.State) (w []Warning) {
	if since := st.Cluster.GetHaPaused(); since != nil {
		text := fmt.Sprintf("high availability has been paused since %s, so no workload fails over",
			since.AsTime().UTC().Format(time.DateTime+" MST"))
		w = append(w, Warning{Key: "ha-paused", Hint: record.Hint(text, resource.Remedy(resource.ActionResume, "cluster", ""))})
	}
	for _, s := range resource.SortedRecords(&st.Servers) {
		if names := MayStillRun(st, s); len(names) > 0 {
			name := s.GetMeta().GetName()
			text := fmt.Sprintf("server %s is lost and may still be running %s, which cannot fail over",
				name, describe.Names("workload", names))
			w = append(w, About("server-unfenced", s, record.Hint(text, resource.Remedy(resource.ActionConfirmOff, "server", name))))
		}
	}
	return w
}

// MayStillRun returns the names of the workloads that a server may be running without a lease.
func MayStillRun(st *catalog.State, s *argonv1.Server) (names []string) {
	id := s.GetMeta().GetId()
	if placement.Alive(st, id) {
		return nil
	}
	for _, m := range resource.SortByName(workload.LeftOn(st, id)) {
		if hold := workload.HoldOf(st, m); hold.MayRun() && hold.ServerID(m) == id {
			names = append(names, record.QualifiedName(m))
		}
	}
	return names
}
