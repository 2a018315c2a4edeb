package query

import (
	"context"
	"iter"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

// Collect returns all items of a paginated list.
func Collect[T any](list iter.Seq2[T, error]) ([]T, error) {
	var all []T
	for v, err := range list {
		if err != nil {
			return nil, err
		}
		all = append(all, v)
	}
	return all, nil
}

func ListServers(ctx context.Context, c *client.Client) ([]*argonv1.ServerView, error) {
	return Collect(client.All(ctx, c.Servers.ListServers, &argonv1.ListServersRequest{}, (*argonv1.ListServersResponse).GetServers))
}

// ServersByID returns a map from server ID to name.
func ServersByID(ctx context.Context, c *client.Client) (map[string]string, error) {
	list, err := ListServers(ctx, c)
	names := make(map[string]string)
	for _, s := range list {
		names[s.GetServer().GetMeta().GetId()] = s.GetServer().GetMeta().GetName()
	}
	return names, err
}
