package accessops

import (
	"cmp"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/authz"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/tenancy"
)

// ProjectViews returns the projects in which the caller has a role, in name order.
func ProjectViews(st *catalog.State, rights authz.Rights) (views []*argonv1.ProjectView) {
	for _, p := range readableProjects(st, rights) {
		views = append(views, projectView(st, rights, p))
	}
	return views
}

func readableProjects(st *catalog.State, rights authz.Rights) []*argonv1.Project {
	all := slices.Collect(st.Projects.Values())
	if catalog.Named(&st.Projects, record.DefaultProject) == nil {
		all = append(all, st.ProjectByKey(""))
	}
	all = slices.DeleteFunc(all, func(p *argonv1.Project) bool { return rights.In(keyOf(p)) == authz.None })
	return ops.SortByName(slices.Values(all))
}

func keyOf(p *argonv1.Project) string { return record.ProjectKey(p.GetMeta().GetName()) }

func projectView(st *catalog.State, rights authz.Rights, p *argonv1.Project) *argonv1.ProjectView {
	v := &argonv1.ProjectView{Project: p, Used: tenancy.UsageOf(st.In(keyOf(p))).Proto(), Role: rights.In(keyOf(p))}
	for _, id := range p.GetSpec().GetNetworkIds() {
		v.Networks = append(v.Networks, cmp.Or(st.Networks.Get(id).GetMeta().GetName(), id))
	}
	return v
}
