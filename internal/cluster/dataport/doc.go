// Package dataport accepts the connections on a server's data port. It authenticates each peer, limits
// confined servers, dispatches by ALPN protocol, and disconnects servers that leave the cluster.
//
// The protocols themselves (replication, live migration, tunnels) belong to their handlers. Dialing
// belongs to package peer.
package dataport
