package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
	"github.com/argon-cluster/argon/internal/host/cork"
)

// Timeouts of connections between servers. Both ends use them.
const (
	// HandshakeTimeout bounds connecting and the TLS handshake.
	HandshakeTimeout = 5 * time.Second
	// IdleTimeout is how long an unused API connection stays open.
	IdleTimeout = 2 * time.Minute
	// PingAfter is how long a connection may be idle before it is pinged. PingTimeout is the
	// timeout for the response.
	PingAfter   = 10 * time.Second
	PingTimeout = 5 * time.Second
)

// maxPeerResponse limits the size in bytes of one message from another server.
// The limit is needed because that server may be confined and is then untrusted. A legitimate
// stream carries at most 1 MiB of data per message.
const maxPeerResponse = 8 << 20

// maxPeerElements limits the memory of such a message once it is decoded.
const maxPeerElements protolimit.Elements = 1 << 18

// RelayWindow is how many bytes of a response another server may send ahead of a user who reads slowly.
const RelayWindow = 1 << 20

// maxPeerHeader limits the size in bytes of a response's header, and of its trailer.
const maxPeerHeader = 256 << 10

// Clients connects to the other servers with this server's certificate. It is safe for concurrent
// use.
type Clients struct {
	// server returns a server's record, or nil if there is none.
	server func(id string) *argonv1.Server
	// config returns a TLS configuration that accepts only the given server's certificate.
	config func(serverID string, protocols ...string) *tls.Config
	links  dataLinks
	paths  *multipath.Monitor

	mu      sync.Mutex
	clients map[string]*peerClient
}

// NewClients returns a Clients. The server function looks up a server's record by ID, and config
// returns the TLS configuration that authenticates a given server. The paths monitor fails
// connections over between the two addresses of a server.
func NewClients(
	server func(id string) *argonv1.Server, config func(serverID string, protocols ...string) *tls.Config,
	paths *multipath.Monitor,
) *Clients {
	return &Clients{server: server, config: config, links: dataLinks{now: time.Now, failed: paths.Failed}, paths: paths}
}

// peerClient is the HTTP client for one server's API.
type peerClient struct {
	url string
	// alternate is the host:port of the API at the data address, or empty.
	alternate string
	// http makes this server's own calls, and relay those of users. A client that stalls can use up the flow control window
	// of an HTTP/2 connection, which must not stop the catalog's stream.
	http, relay *http.Client
}

// api returns the client for a server's API, creating it if necessary.
func (p *Clients) api(serverID string) (*peerClient, error) {
	s := p.server(serverID)
	if s == nil {
		return nil, fmt.Errorf("server %s is not part of the cluster", serverID)
	}
	return p.apiOf(s), nil
}

// apiOf is like api, but takes the server's record.
func (p *Clients) apiOf(s *argonv1.Server) *peerClient {
	serverID := s.GetMeta().GetId()
	at := "https://" + net.JoinHostPort(s.GetAddress(), strconv.Itoa(int(s.GetApiPort())))
	alternate := multipath.HostPort(s.GetDataAddress(), s.GetApiPort())
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.clients[serverID]; c != nil && c.url == at && c.alternate == alternate {
		return c
	}
	var protocols http.Protocols
	protocols.SetHTTP2(true)
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, HandshakeTimeout)
		defer cancel()
		return p.paths.Dial(ctx, address, alternate)
	}
	newClient := func(window int) *http.Client {
		return httpClient(client.WithCancellation(&http.Transport{
			DialContext:            dial,
			TLSClientConfig:        p.config(serverID),
			TLSHandshakeTimeout:    HandshakeTimeout,
			IdleConnTimeout:        IdleTimeout,
			Protocols:              &protocols,
			MaxResponseHeaderBytes: maxPeerHeader,
			HTTP2: &http.HTTP2Config{
				SendPingTimeout: PingAfter, PingTimeout: PingTimeout, MaxReceiveBufferPerStream: window,
			},
		}))
	}
	c := &peerClient{url: at, alternate: alternate, http: newClient(0), relay: newClient(RelayWindow)}
	if p.clients == nil {
		p.clients = map[string]*peerClient{}
	}
	p.clients[serverID] = c
	return c
}

// API implements Directory.
func (p *Clients) API(serverID string) (*url.URL, http.RoundTripper, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, nil, err
	}
	base, err := url.Parse(c.url)
	return base, c.relay.Transport, err
}

// Follow opens a stream of catalog changes from the given server. See catalog.Source.
func (p *Clients) Follow(ctx context.Context, at *argonv1.Server) (catalog.Stream, error) {
	c := p.apiOf(at)
	return peerv1connect.NewCatalogServiceClient(c.http, c.url).FollowCatalog(ctx)
}

// Directory finds the APIs of other servers.
type Directory interface {
	// API returns the base URL of a server's API, and the transport that reaches it.
	API(serverID string) (base *url.URL, transport http.RoundTripper, err error)
}

// Service returns a client for one service of a server. It declines compressed responses, because gzip is
// slower than the network.
func Service[C any](
	d Directory, serverID string, create func(connect.HTTPClient, string, ...connect.ClientOption) C,
	interceptors ...connect.Interceptor,
) (none C, _ error) {
	base, transport, err := d.API(serverID)
	if err != nil {
		return none, err
	}
	return create(httpClient(transport), base.String(), connect.WithInterceptors(interceptors...), limitResponses()), nil
}

// limitResponses selects gRPC, because Connect's own protocol has errors in JSON, to which the limit on elements does not apply.
func limitResponses() connect.ClientOption {
	return connect.WithClientOptions(connect.WithGRPC(),
		connect.WithReadMaxBytes(maxPeerResponse), maxPeerElements.ClientOption(), connect.WithAcceptCompression("gzip", nil, nil))
}

// httpClient returns a client that follows no redirects. A redirect to an http URL would bypass TLS, and could reach
// this server's loopback interface.
func httpClient(transport http.RoundTripper) *http.Client {
	refuse := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &http.Client{Transport: transport, CheckRedirect: refuse}
}

// Peer returns a client for the calls that only servers make.
func (p *Clients) Peer(serverID string) (peerv1connect.PeerServiceClient, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, err
	}
	return c.peer(), nil
}

// PeerAt is like Peer, for a server whose record the caller has.
func (p *Clients) PeerAt(s *argonv1.Server) peerv1connect.PeerServiceClient {
	return p.apiOf(s).peer()
}

func (c *peerClient) peer() peerv1connect.PeerServiceClient {
	return peerv1connect.NewPeerServiceClient(c.http, c.url, limitResponses())
}

// DialData connects to a server's data port, and negotiates the first of the protocols that the
// server supports. The connection stays on its address, and so survives a short outage of that
// network.
func (p *Clients) DialData(ctx context.Context, serverID string, protocols ...string) (*tls.Conn, error) {
	return p.dialData(ctx, serverID, func(net.Conn, string, string) {}, protocols)
}

// DialReplica is like DialData for a caller that reconnects. The connection is aborted as soon as
// only the server's other address responds.
func (p *Clients) DialReplica(ctx context.Context, serverID string, protocols ...string) (*tls.Conn, error) {
	return p.dialData(ctx, serverID, p.paths.Track, protocols)
}

// dialData implements DialData. If the server has two addresses, it passes the TCP connection to
// track, which has the parameters of multipath.Monitor.Track.
func (p *Clients) dialData(
	ctx context.Context, serverID string, track func(conn net.Conn, address, other string), protocols []string,
) (*tls.Conn, error) {
	s := p.server(serverID)
	if s == nil {
		return nil, fmt.Errorf("server %s is not part of the cluster", serverID)
	}
	return p.links.connect(ctx, s, func(address string, timeout time.Duration) (*tls.Conn, error) {
		at, other := multipath.HostPort(address, s.GetDataPort()), s.GetAddress()
		if address == other {
			other = s.GetDataAddress()
		}
		nc, err := (&net.Dialer{Timeout: timeout}).DialContext(ctx, "tcp", at)
		if err != nil {
			return nil, fmt.Errorf("dial data port of server %s: %w", s.GetMeta().GetName(), err)
		}
		if other != "" {
			track(nc, at, multipath.HostPort(other, s.GetDataPort()))
		}
		return p.handshake(ctx, s, nc, protocols)
	})
}

// handshake starts TLS on a connection to a server's data port, and takes ownership of nc.
func (p *Clients) handshake(ctx context.Context, s *argonv1.Server, nc net.Conn, protocols []string) (*tls.Conn, error) {
	conn := tls.Client(cork.New(nc), p.config(s.GetMeta().GetId(), protocols...))
	ctx, cancel := context.WithTimeout(ctx, HandshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("dial data port of server %s: %w", s.GetMeta().GetName(), err), conn.Close())
	}
	return conn, nil
}

// Close closes idle connections.
func (p *Clients) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.clients {
		c.http.CloseIdleConnections()
		c.relay.CloseIdleConnections()
	}
}
