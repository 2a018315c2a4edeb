package usage

import (
	"cmp"
	"context"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// ListUsage returns the latest samples that the caller may read: live servers by name, and then
// running workloads by descending CPU usage. Subjects without a recent sample are omitted.
func (p Service) ListUsage(ctx context.Context, req *argonv1.ListUsageRequest) (*argonv1.ListUsageResponse, error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	rights := resource.RightsOf(ctx, st)
	var servers, workloads []*argonv1.UsageView
	if rights.Cluster >= authz.Viewer {
		if servers, err = p.withSamples(ctx, serverViews(st)); err != nil {
			return nil, err
		}
	}
	if !req.GetServersOnly() {
		requested, named := resource.RequestedProject(ctx)
		visible := func(project string) bool {
			return rights.In(project) >= authz.Viewer && (!named || project == requested)
		}
		if workloads, err = p.withSamples(ctx, workloadViews(st, visible)); err != nil {
			return nil, err
		}
	}
	return &argonv1.ListUsageResponse{Usage: append(servers, busiest(workloads, int(req.GetLimit()))...)}, nil
}

func serverViews(st *catalog.State) (views []*argonv1.UsageView) {
	for _, s := range resource.SortByName(st.Servers.Values()) {
		if meta := s.GetMeta(); st.Leases.Has(meta.GetId()) {
			views = append(views, &argonv1.UsageView{
				Kind: "server", Id: meta.GetId(), Name: meta.GetName(), Server: meta.GetName(),
				Cpus: s.GetCapacity().GetCpus(), MemoryBytes: s.GetCapacity().GetMemoryBytes(),
			})
		}
	}
	return views
}

func workloadViews(st *catalog.State, visible func(project string) bool) (views []*argonv1.UsageView) {
	for id, m := range st.Machines.All() {
		if !record.HasGuest(m) || !visible(m.GetMeta().GetProject()) {
			continue
		}
		kind := "machine"
		if record.IsInstance(m) {
			kind = "instance"
		}
		views = append(views, &argonv1.UsageView{
			Kind: kind, Id: id, Name: m.GetMeta().GetName(), Project: m.GetMeta().GetProject(),
			Server: resource.ServerName(st, m.GetAssignment().GetServerId()),
			Cpus:   m.GetSpec().GetCpus(), MemoryBytes: m.GetSpec().GetMemoryBytes(),
		})
	}
	return views
}

// withSamples adds the latest sample to each view, and drops the views that have none.
func (p Service) withSamples(ctx context.Context, views []*argonv1.UsageView) ([]*argonv1.UsageView, error) {
	ids := make([]string, len(views))
	for i, v := range views {
		ids[i] = v.GetId()
	}
	latest, err := p.History.Latest(ctx, ids)
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	for _, v := range views {
		v.Sample = latest[v.GetId()]
	}
	return slices.DeleteFunc(views, func(v *argonv1.UsageView) bool { return v.GetSample() == nil }), nil
}

// busiest sorts views by descending CPU usage, and truncates them to limit unless that is 0.
func busiest(views []*argonv1.UsageView, limit int) []*argonv1.UsageView {
	slices.SortFunc(views, func(a, b *argonv1.UsageView) int {
		return cmp.Or(cmp.Compare(b.GetSample().GetCpuCores(), a.GetSample().GetCpuCores()), cmp.Compare(a.GetId(), b.GetId()))
	})
	if limit > 0 && limit < len(views) {
		return views[:limit]
	}
	return views
}
