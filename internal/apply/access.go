package apply

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file applies projects and users.

func (p *State) readProjects(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Access.ListProjects, &argonv1.ListProjectsRequest{})
	for _, v := range list.GetProjects() {
		project := v.GetProject()
		project.Spec.NetworkIds = v.GetNetworks()
		project.Meta.Revision = max(project.Meta.Revision, 1) // The default project exists without a record.
		p.add(catalog.KindProject, project.GetMeta(), &argonv1.CreateProjectRequest{
			Name: project.GetMeta().GetName(), Spec: project.GetSpec(),
		})
	}
	return err
}

func writeProject(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) error {
	as := s.desired.(*argonv1.CreateProjectRequest)
	if len(s.changes) == 0 {
		res, err := mutate(ctx, c, c.Access.CreateProject, as)
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
		return err
	}
	_, err := mutate(ctx, c, c.Access.SetProject, &argonv1.SetProjectRequest{
		Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Revision: s.revision,
	})
	return err
}

func (p *State) readUsers(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Access.ListUsers, &argonv1.ListUsersRequest{})
	for _, v := range list.GetUsers() {
		user := v.GetUser()
		if user.GetOidc() != nil { // An OIDC user could choose a name in order to get the roles in a document.
			continue
		}
		p.add(catalog.KindUser, user.GetMeta(), &argonv1.CreateUserRequest{Name: user.GetMeta().GetName(), Spec: user.GetSpec()})
	}
	return err
}

func writeUser(ctx context.Context, c Service, s Step, _ *argonv1.ApplyResponse) error {
	as := s.desired.(*argonv1.CreateUserRequest)
	if as.GetPassword() != "" {
		return resource.Invalidf("user %s: a document cannot contain a password: set it after applying", s.Name)
	}
	if len(s.changes) == 0 {
		_, err := mutate(ctx, c, c.Access.CreateUser, as)
		return err
	}
	_, err := mutate(ctx, c, c.Access.SetUser, &argonv1.SetUserRequest{
		Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Revision: s.revision,
	})
	return err
}
