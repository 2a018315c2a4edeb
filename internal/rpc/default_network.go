package rpc

import (
	"context"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// noNetwork is what to ask for at init to have none.
const noNetwork = "none"

func (clusterService) checkFirstNetwork(subnets []string) error {
	if slices.Equal(subnets, []string{noNetwork}) {
		return nil
	}
	_, err := parseSubnets(record.DefaultNetwork, subnets)
	return err
}

// makeFirstNetwork makes a new cluster's default network.
func (s clusterService) makeFirstNetwork(ctx context.Context, subnets []string) error {
	if slices.Equal(subnets, []string{noNetwork}) {
		return nil
	}
	req := &argonv1.CreateNetworkRequest{
		Name: record.DefaultNetwork, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: subnets}}},
	}
	if _, err := networkService(s).CreateNetwork(ctx, connect.NewRequest(req)); err != nil {
		return fmt.Errorf("the cluster is made, but not its network: make it with `argon network create %s`: %w", record.DefaultNetwork, err)
	}
	return nil
}

// usualInterfaces are those of a machine that nobody said anything about: the first is in the
// default network, if there is one.
func usualInterfaces(st *catalog.State, n int) []*argonv1.NetworkInterface {
	list := unnamed(max(1, n))
	if usual, ok := byName(&st.Networks, record.DefaultNetwork); ok {
		list[0].NetworkId = usual.GetMeta().GetId()
	}
	return list
}
