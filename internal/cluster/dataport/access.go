package dataport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// maxDataConnections limits the number of connections from one confined server to the data port
// (docs/decisions/0066). The limit covers connections for replication, NATS tunnels and forwarded
// ports.
const maxDataConnections = 8192

// allow is like AllowServer, but synchronizes the view before it rejects a peer, because the peer
// may have just joined.
func allow(ctx context.Context, view *catalog.View, state tls.ConnectionState) (string, error) {
	id, err := AllowServer(view.State(), state)
	if err == nil {
		return id, nil
	}
	if err := view.Sync(ctx); err != nil {
		return "", fmt.Errorf("sync the catalog view to check the peer's membership: %w", err)
	}
	return AllowServer(view.State(), state)
}

// revoked reports whether AllowServer now rejects a peer that it accepted earlier. The channel is
// closed when a server's record changes.
func revoked(view *catalog.View, state tls.ConnectionState) (bool, <-chan struct{}) {
	changed := view.ChangedAmong(catalog.KindServer)
	_, err := AllowServer(view.State(), state)
	return err != nil, changed
}

// AllowServer returns the peer's server ID, or an error if the peer is not currently a server of
// this cluster.
func AllowServer(st *catalog.State, state tls.ConnectionState) (string, error) {
	id, err := pki.PeerIdentity(state)
	if err != nil {
		return "", err
	}
	if st == nil {
		return "", errors.New("catalog is not loaded yet")
	}
	s := st.Servers.Get(id.ID)
	if id.Kind != pki.KindServer || s == nil || s.GetCertificateSerial() != id.Serial {
		return "", fmt.Errorf("%s is not a server of this cluster", id.ID)
	}
	return id.ID, nil
}

// Limited reports whether a server is confined or has no record.
func Limited(st *catalog.State, serverID string) bool {
	return st == nil || !st.Servers.Has(serverID) || record.Confined(st.Servers.Get(serverID))
}

// withinLimit calls the "serve" function and returns true, unless the given server has too many
// connections. If the server is subject to maxDataConnections and has reached that limit,
// withinLimit only returns false.
func (d *Port) withinLimit(serverID string, serve func()) bool {
	if d.limited(serverID) {
		if !d.connections.Acquire(serverID, 1, maxDataConnections) {
			return false
		}
		defer d.connections.Release(serverID, 1)
	}
	serve()
	return true
}
