package access

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// CreateGroup creates a group.
func (s Service) CreateGroup(ctx context.Context, req *argonv1.CreateGroupRequest) (*argonv1.CreateGroupResponse, error) {
	name := req.GetName()
	if err := resource.CheckName(catalog.KindGroup, name); err != nil {
		return nil, err
	}
	st, err := s.update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if catalog.Named(&st.Groups, name) != nil {
			return resource.AlreadyExists(catalog.KindGroup, name)
		}
		g := &argonv1.Group{Meta: &argonv1.Meta{Name: name}, Spec: cmp.Or(proto.CloneOf(req.GetSpec()), &argonv1.GroupSpec{})}
		if err := planGroup(st, txn, g.GetSpec()); err != nil {
			return err
		}
		txn.Create(g)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateGroupResponse{Group: groupView(st, catalog.Named(&st.Groups, name))}, nil
}

func planGroup(st *catalog.State, txn *catalog.Txn, spec *argonv1.GroupSpec) error {
	spec.OidcGroups = distinct(spec.GetOidcGroups())
	if slices.Contains(spec.GetOidcGroups(), "") {
		return resource.Invalidf("the name of an OIDC group must not be empty")
	}
	return cmp.Or(CheckText("description", spec.GetDescription()), planBindings(st, txn, spec.GetRoles()))
}

// ListGroups returns the groups in name order.
func (s Service) ListGroups(ctx context.Context, req *argonv1.ListGroupsRequest) (*argonv1.ListGroupsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Groups, req.GetNamePrefix()), func(*argonv1.Group) bool { return true })
	return &argonv1.ListGroupsResponse{Groups: resource.MapViews(st, list, groupView), NextPageToken: next}, err
}

// GetGroup returns one group.
func (s Service) GetGroup(ctx context.Context, req *argonv1.GetGroupRequest) (*argonv1.GetGroupResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	g, ok := resource.ByName(&st.Groups, req.GetName())
	if !ok {
		return nil, resource.NotFound(catalog.KindGroup, req.GetName())
	}
	return &argonv1.GetGroupResponse{Group: groupView(st, g)}, nil
}

// SetGroup changes a group.
func (s Service) SetGroup(ctx context.Context, req *argonv1.SetGroupRequest) (*argonv1.SetGroupResponse, error) {
	st, err := s.update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		g, err := editable(catalog.KindGroup, &st.Groups, req)
		if err != nil {
			return err
		}
		if err := cmp.Or(setSpec(catalog.KindGroup, g.GetSpec(), req), planGroup(st, txn, g.GetSpec())); err != nil {
			return err
		}
		s.Env.SetChangedBy(ctx, st, g.GetMeta())
		txn.Put(g)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetGroupResponse{Group: groupView(st, catalog.Named(&st.Groups, req.GetName()))}, nil
}

// RemoveGroup removes a group and its memberships.
func (s Service) RemoveGroup(ctx context.Context, req *argonv1.RemoveGroupRequest) (*argonv1.RemoveGroupResponse, error) {
	_, err := s.update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		g, err := editable(catalog.KindGroup, &st.Groups, req)
		if err != nil {
			return err
		}
		txn.Delete(g)
		for u := range st.Users.Values() {
			if i := slices.Index(u.GetSpec().GetGroups(), req.GetName()); i >= 0 {
				u = proto.CloneOf(u)
				u.Spec.Groups = slices.Delete(u.Spec.Groups, i, i+1)
				txn.Put(u)
			}
		}
		return nil
	})
	return &argonv1.RemoveGroupResponse{}, err
}
