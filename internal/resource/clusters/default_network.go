package clusters

import (
	"context"
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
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

// createDefaultNetwork creates a new cluster's default network.
func (s Bootstrap) createDefaultNetwork(ctx context.Context, subnets []string) error {
	if slices.Equal(subnets, []string{noNetwork}) {
		return nil
	}
	req := &argonv1.CreateNetworkRequest{
		Name: record.DefaultNetwork, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: subnets}}},
	}
	env, err := resource.MemberEnv(s.Local)
	if err == nil {
		_, err = networks.Service{Env: env}.CreateNetwork(ctx, req)
	}
	if err != nil {
		return resource.WithRemedies(fmt.Errorf("the cluster was created, but creating its default network failed: %w", err),
			resource.Remedy(resource.ActionCreate, "network", record.DefaultNetwork))
	}
	return nil
}
