package daemon

import (
	"cmp"
	"crypto/tls"
	"net/http"

	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/rpc"
)

// These limits apply to each confined server and each user that connects to this server's API port
// (docs/decisions/0066).
const (
	// maxAPIConnections is high enough for a burst of requests from one server. If that server has
	// no open connection yet, each request in the burst dials its own connection.
	maxAPIConnections = 1024
	maxAPIRequests    = 4096
	maxAPIBytes       = 256 << 20
)

// revokedClients stands for the user of every revoked certificate, whose holder must not use up the limits of the real user.
const revokedClients = "revoked"

// newAPIServer returns the HTTP server of the API port.
func (s *server) newAPIServer(handler http.Handler) *http.Server {
	api := newHTTPServer(rpc.ForTLS(handler, s.identify), s.Log)
	limits := &peerlimit.HTTP{
		Limits:   peerlimit.Limits{Connections: maxAPIConnections, Requests: maxAPIRequests, Bytes: maxAPIBytes},
		BodyCost: rpc.BodyCost,
		Limited:  s.limitedPeer,
	}
	limits.Apply(api)
	return api
}

func (s *server) limitedPeer(state tls.ConnectionState, header http.Header) (callerID string, limited bool) {
	id, err := pki.PeerIdentity(state)
	switch env := s.Env(); {
	case err != nil:
		return "", false
	case env == nil || env.View.State() == nil:
		return id.ID, true
	case id.Kind == pki.KindServer:
		// The clients of a server must not be able to cut it off from the catalog.
		return id.ID + rpc.ForwardedFor(header), dataport.Limited(env.View.State(), id.ID)
	case env.View.State().Clients.Get(id.Serial).GetRevoked() != nil:
		return revokedClients, true
	default:
		return cmp.Or(env.View.State().Clients.Get(id.Serial).GetUserId(), id.ID), true
	}
}
