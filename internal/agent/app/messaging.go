package app

import (
	"context"
	"net"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file connects the router for NATS connections to the catalog and to the other servers (docs/decisions/0069).

func newRouter(o Options) *bus.Router {
	return bus.NewRouter(bus.RouterOptions{
		ServerID: o.ServerID, RunBroker: bus.SpawnBroker, Log: o.Log,
		Locate: func(project string) (string, <-chan struct{}) {
			changed := o.View.ChangedAmong(catalog.KindServer, catalog.KindLease)
			return appplan.BrokerServer(o.View.State(), project), changed
		},
		Dial: func(ctx context.Context, serverID string) (net.Conn, error) {
			return o.Peers.DialReplica(ctx, serverID, bus.ALPN)
		},
	})
}

// ServeTunnel serves a NATS connection that another server carries to a broker on this one.
func (s *Services) ServeTunnel(ctx context.Context, conn net.Conn, fromServerID string) error {
	return s.messages.ServeTunnel(ctx, conn, func(ctx context.Context, client bus.Client) (bool, <-chan struct{}) {
		changed := s.o.View.ChangedAmong(catalog.KindServer, catalog.KindLease, catalog.KindMachine)
		ctx, cancel := s.o.View.WithTimeout(ctx, peer.HandshakeTimeout)
		defer cancel()
		allowed := func() bool { return allowTunnel(s.o.View.State(), fromServerID, s.o.ServerID, client) }
		return allowed() || s.o.View.Sync(ctx) == nil && allowed(), changed // The other server's view may be newer.
	})
}

// allowTunnel reports whether one server may carry a client's connection to another. The tunnels of a server without a lease
// end, because its subscribers would keep taking their share of a queue group's messages.
func allowTunnel(st *catalog.State, fromID, toID string, client bus.Client) bool {
	switch {
	case appplan.BrokerServer(st, client.Project()) != toID || !st.Leases.Has(fromID):
		return false
	case dataport.Limited(st, fromID):
		return !client.Link && client.Account != "" && client.Account == appplan.AccountOn(st, client.InstanceID, fromID)
	}
	return true
}
