package completion

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/query"
)

// ProjectNames lists the projects that the caller may read.
func ProjectNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Access.ListProjects, &argonv1.ListProjectsRequest{},
		(*argonv1.ListProjectsResponse).GetProjects))
	return RecordNames(list, (*argonv1.ProjectView).GetProject), err
}

// UserNames lists the users that the caller may read.
func UserNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Access.ListUsers, &argonv1.ListUsersRequest{}, (*argonv1.ListUsersResponse).GetUsers))
	return RecordNames(list, (*argonv1.UserView).GetUser), err
}
