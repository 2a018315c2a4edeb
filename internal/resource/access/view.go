package access

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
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
	return resource.SortByName(slices.Values(all))
}

func keyOf(p *argonv1.Project) string { return record.ProjectKey(p.GetMeta().GetName()) }

func projectView(st *catalog.State, rights authz.Rights, p *argonv1.Project) *argonv1.ProjectView {
	v := &argonv1.ProjectView{Project: p, Used: tenancy.UsageOf(st.In(keyOf(p))).Proto(), Role: rights.In(keyOf(p))}
	for _, id := range p.GetSpec().GetNetworkIds() {
		v.Networks = append(v.Networks, cmp.Or(st.Networks.Get(id).GetMeta().GetName(), id))
	}
	return v
}

// ProjectRoles returns the caller's effective role in every project in which the caller has one.
func ProjectRoles(st *catalog.State, rights authz.Rights) (roles []*argonv1.RoleBinding) {
	for _, p := range readableProjects(st, rights) {
		roles = append(roles, &argonv1.RoleBinding{Role: rights.In(keyOf(p)), Project: p.GetMeta().GetName()})
	}
	return roles
}

// UserView returns a user without the password hash, or nil if u is nil.
func UserView(st *catalog.State, u *argonv1.User) *argonv1.UserView {
	if u == nil {
		return nil
	}
	v := &argonv1.UserView{User: proto.CloneOf(u), HasPassword: u.GetPasswordHash() != ""}
	v.User.PasswordHash, v.User.TotpStep = "", 0
	for _, g := range authz.GroupsOf(st, u) {
		v.Groups = append(v.Groups, g.GetMeta().GetName())
	}
	rights := authz.Of(st, u)
	if rights.Cluster != authz.None {
		v.Roles = append(v.Roles, &argonv1.RoleBinding{Role: rights.Cluster, Cluster: true})
	}
	for _, key := range slices.Sorted(maps.Keys(rights.Projects)) {
		v.Roles = append(v.Roles, &argonv1.RoleBinding{Role: rights.Projects[key], Project: record.ProjectName(key)})
	}
	return v
}
