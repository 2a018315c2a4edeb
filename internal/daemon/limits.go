package daemon

import (
	"crypto/tls"
	"net/http"

	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/rpc"
)

// These limits apply to each confined server that connects to this server's ports
// (docs/decisions/0066).
const (
	// maxAPIConnections is high enough for a burst of requests from one server. If that server has
	// no open connection yet, each request in the burst dials its own connection.
	maxAPIConnections = 1024
	maxAPIRequests    = 4096
	maxAPIBytes       = 256 << 20
)

// newAPIServer returns the HTTP server of the API port.
func (s *server) newAPIServer(handler http.Handler) *http.Server {
	api := newHTTPServer(rpc.ForTLS(handler, s.identify), s.Log)
	limits := &peerlimit.HTTP{
		Limits:     peerlimit.Limits{Connections: maxAPIConnections, Requests: maxAPIRequests, Bytes: maxAPIBytes},
		MaxMessage: rpc.MaxMessage,
		Limited:    s.limitedPeer,
	}
	limits.Apply(api)
	return api
}

func (s *server) limitedPeer(state tls.ConnectionState) (serverID string, limited bool) {
	id, err := pki.PeerIdentity(state)
	if err != nil || id.Kind != pki.KindServer {
		return "", false
	}
	env := s.Env()
	return id.ID, env == nil || dataport.Limited(env.View.State(), id.ID)
}
