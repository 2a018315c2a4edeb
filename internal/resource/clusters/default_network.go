package clusters

import (
	"context"
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// noNetwork is the subnet value that makes Init skip the default network.
const noNetwork = "none"

func (Bootstrap) checkDefaultNetwork(subnets []string) error {
	if slices.Equal(subnets, []string{noNetwork}) {
		return nil
	}
	_, err := networks.ParseSubnets(record.DefaultNetwork, subnets)
	return err
}

func (s Bootstrap) createDefaultNetwork(ctx context.Context, subnets []string) error {
	if slices.Equal(subnets, []string{noNetwork}) {
		return nil
	}
	env, err := resource.MemberEnv(s.Local)
	if err == nil {
		err = standard.Create(ctx, env, networks.Kind(), networks.Default(subnets))
	}
	if err != nil {
		return resource.WithRemedies(fmt.Errorf("the cluster was created, but creating its default network failed: %w", err),
			resource.Remedy(resource.ActionCreate, "network", record.DefaultNetwork))
	}
	return nil
}
