package access

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// subject is an editable copy of a user or a group.
type subject struct {
	kind        standard.Kind
	record      schema.Object
	user, group string
	roles       *[]*argonv1.RoleBinding
}

func userSubject(u *catalogv1.User) subject {
	u = proto.CloneOf(u)
	return subject{kind: UserKind(), record: u, user: u.GetMeta().GetName(), roles: &u.Spec.Roles}
}

func groupSubject(g *catalogv1.Group) subject {
	g = proto.CloneOf(g)
	return subject{kind: GroupKind(), record: g, group: g.GetMeta().GetName(), roles: &g.Spec.Roles}
}

func subjects(st *catalog.State) (list []subject) {
	for u := range st.Users.Values() {
		list = append(list, userSubject(u))
	}
	for g := range st.Groups.Values() {
		list = append(list, groupSubject(g))
	}
	return list
}

// RoleRequest is implemented by the requests that grant and revoke roles.
type RoleRequest interface {
	GetUser() string
	GetGroup() string
	GetBinding() *argonv1.RoleBinding
}

func findSubject(st *catalog.State, req RoleRequest) (subject, error) {
	u, g := catalog.Named(&st.Users, req.GetUser()), catalog.Named(&st.Groups, req.GetGroup())
	switch {
	case (req.GetUser() == "") == (req.GetGroup() == ""):
		return subject{}, resource.Invalidf("a role binding needs either a user or a group")
	case u != nil:
		return userSubject(u), nil
	case g != nil:
		return groupSubject(g), nil
	case req.GetUser() != "":
		return subject{}, resource.NotFound(catalog.KindUser, req.GetUser())
	}
	return subject{}, resource.NotFound(catalog.KindGroup, req.GetGroup())
}

// administers reports whether the caller may grant, revoke and list a binding.
func administers(rights authz.Rights, b *argonv1.RoleBinding) bool {
	return rights.Cluster == authz.Admin || !b.GetCluster() && rights.In(record.ProjectKey(b.GetProject())) == authz.Admin
}

// checkBindings validates the role bindings of one user or group.
func checkBindings(bindings ...*argonv1.RoleBinding) error {
	seen := map[string]bool{}
	for _, b := range bindings {
		switch {
		case b.GetRole() == authz.None:
			return resource.Invalidf("invalid role (want viewer, operator, editor or admin)")
		case b.GetCluster() == (b.GetProject() != ""):
			return resource.Invalidf("a role applies either to one project or to the cluster")
		case seen[b.GetProject()]:
			return resource.Invalidf("%s is the second role in the same scope: keep only the highest role", authz.Describe(b))
		}
		seen[b.GetProject()] = true
	}
	return nil
}

// GrantRole binds a role, and replaces the subject's previous role in the same scope.
func (s Service) GrantRole(ctx context.Context, req *argonv1.GrantRoleRequest) (*argonv1.GrantRoleResponse, error) {
	b := req.GetBinding()
	return &argonv1.GrantRoleResponse{}, s.changeRoles(ctx, req, func(roles []*argonv1.RoleBinding) ([]*argonv1.RoleBinding, error) {
		return append(slices.DeleteFunc(roles, func(old *argonv1.RoleBinding) bool { return old.GetProject() == b.GetProject() }), b), nil
	})
}

// RevokeRole removes a role binding.
func (s Service) RevokeRole(ctx context.Context, req *argonv1.RevokeRoleRequest) (*argonv1.RevokeRoleResponse, error) {
	return &argonv1.RevokeRoleResponse{}, s.changeRoles(ctx, req, func(roles []*argonv1.RoleBinding) ([]*argonv1.RoleBinding, error) {
		i := slices.IndexFunc(roles, func(b *argonv1.RoleBinding) bool { return proto.Equal(b, req.GetBinding()) })
		if i < 0 {
			return nil, resource.Errorf(resource.ReasonNotFound, "%s has no binding as %s",
				req.GetUser()+req.GetGroup(), authz.Describe(req.GetBinding())).
				Suggest(resource.Remedy(resource.ActionList, "role", ""))
		}
		return slices.Delete(roles, i, i+1), nil
	})
}

func (s Service) changeRoles(
	ctx context.Context, req RoleRequest, change func([]*argonv1.RoleBinding) ([]*argonv1.RoleBinding, error),
) error {
	_, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if !administers(resource.RightsOf(ctx, st), req.GetBinding()) {
			return resource.Errorf(resource.ReasonNotAllowed,
				"granting or revoking the role %s requires the admin role there", authz.Describe(req.GetBinding()))
		}
		sub, err := findSubject(st, req)
		if err := cmp.Or(err, checkBindings(req.GetBinding())); err != nil {
			return err
		}
		if *sub.roles, err = change(*sub.roles); err != nil {
			return err
		}
		_, err = standard.Write{Env: s.Env, State: st, Txn: txn}.Update(ctx, sub.kind, sub.record, "spec.roles")
		return err
	})
	return err
}

// ListRoles returns the bindings that the caller administers, in all projects unless the caller
// names one.
func (s Service) ListRoles(ctx context.Context, req *argonv1.ListRolesRequest) (*argonv1.ListRolesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	var all []*argonv1.RoleView
	for _, sub := range subjects(st) {
		for _, b := range *sub.roles {
			all = append(all, &argonv1.RoleView{User: sub.user, Group: sub.group, Binding: b})
		}
	}
	rights := resource.RightsOf(ctx, st)
	project, named := resource.RequestedProject(ctx)
	key := func(v *argonv1.RoleView) string {
		return v.GetBinding().GetProject() + " " + v.GetGroup() + " " + v.GetUser()
	}
	list, next, err := resource.Page(ctx, req, resource.FromSlice(all, key), func(v *argonv1.RoleView) bool {
		b := v.GetBinding()
		return administers(rights, b) && (!named || b.GetCluster() || b.GetProject() == record.ProjectName(project))
	})
	return &argonv1.ListRolesResponse{Roles: list, NextPageToken: next}, err
}
