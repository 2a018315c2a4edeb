package rpc

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func ports(cluster, guest uint32) []*argonv1.PublishedPort {
	return []*argonv1.PublishedPort{{ClusterPort: cluster, GuestPort: guest}}
}
