package daemon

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

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/cork"
)

// maxPeerResponse bounds one message from another server after decompression, in bytes. That server
// may be confined. Streams carry at most 1 MiB of data in a message.
const maxPeerResponse = 8 << 20

// peers reaches the other servers, with this server's certificate. Safe for
// concurrent use.
type peers struct {
	// server finds a server's record; nil when there is none.
	server func(id string) *argonv1.Server
	// config is for connections to one server: it accepts only that server's
	// certificate.
	config func(serverID string, protocols ...string) *tls.Config
	links  dataLinks

	mu      sync.Mutex
	clients map[string]*peerClient
}

// peerClient is a server's API.
type peerClient struct {
	url  string
	http *http.Client
}

// api finds or makes the client of a server's API.
func (p *peers) api(serverID string) (*peerClient, error) {
	s := p.server(serverID)
	if s == nil {
		return nil, fmt.Errorf("server %s is not part of the cluster", serverID)
	}
	return p.apiOf(s), nil
}

// apiOf is that of a server whose record is known.
func (p *peers) apiOf(s *argonv1.Server) *peerClient {
	serverID := s.GetMeta().GetId()
	at := "https://" + net.JoinHostPort(s.GetAddress(), strconv.Itoa(int(s.GetApiPort())))
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.clients[serverID]; c != nil && c.url == at {
		return c
	}
	var protocols http.Protocols
	protocols.SetHTTP2(true)
	dialer := net.Dialer{Timeout: handshakeTimeout}
	c := &peerClient{url: at, http: &http.Client{Transport: client.EndWithContext(&http.Transport{
		DialContext:         dialer.DialContext,
		TLSClientConfig:     p.config(serverID),
		TLSHandshakeTimeout: handshakeTimeout,
		IdleConnTimeout:     idleTimeout,
		Protocols:           &protocols,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: pingAfter, PingTimeout: pingTimeout},
	})}}
	// A redirect to an http URL would leave TLS, and could reach this server's loopback interface.
	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	if p.clients == nil {
		p.clients = map[string]*peerClient{}
	}
	p.clients[serverID] = c
	return c
}

// API implements rpc.Peers.
func (p *peers) API(serverID string) (*url.URL, http.RoundTripper, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, nil, err
	}
	base, err := url.Parse(c.url)
	return base, c.http.Transport, err
}

// follow begins to follow the catalog at a server; see catalog.Source.
func (p *peers) follow(ctx context.Context, at *argonv1.Server) catalog.Stream {
	c := p.apiOf(at)
	return argonv1connect.NewCatalogServiceClient(c.http, c.url).FollowCatalog(ctx)
}

// Machines implements rpc.Peers.
func (p *peers) Machines(serverID string) (argonv1connect.MachineServiceClient, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, err
	}
	return argonv1connect.NewMachineServiceClient(c.http, c.url, connect.WithReadMaxBytes(maxPeerResponse)), nil
}

// Apps implements rpc.Peers.
func (p *peers) Apps(serverID string) (argonv1connect.AppServiceClient, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, err
	}
	return argonv1connect.NewAppServiceClient(c.http, c.url, connect.WithReadMaxBytes(maxPeerResponse)), nil
}

// Volumes implements rpc.Peers.
func (p *peers) Volumes(serverID string) (argonv1connect.VolumeServiceClient, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, err
	}
	return argonv1connect.NewVolumeServiceClient(c.http, c.url, connect.WithReadMaxBytes(maxPeerResponse)), nil
}

// Servers implements rpc.Peers.
func (p *peers) Servers(serverID string) (argonv1connect.ServerServiceClient, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, err
	}
	return argonv1connect.NewServerServiceClient(c.http, c.url, connect.WithReadMaxBytes(maxPeerResponse)), nil
}

// Images implements rpc.Peers.
func (p *peers) Images(serverID string) (argonv1connect.ImageServiceClient, error) {
	c, err := p.api(serverID)
	if err != nil {
		return nil, err
	}
	return argonv1connect.NewImageServiceClient(c.http, c.url, connect.WithReadMaxBytes(maxPeerResponse)), nil
}

// dialData connects to a server's data port for one of the protocols, the first
// that the server knows.
func (p *peers) dialData(ctx context.Context, serverID string, protocols ...string) (*tls.Conn, error) {
	s := p.server(serverID)
	if s == nil {
		return nil, fmt.Errorf("server %s is not part of the cluster", serverID)
	}
	return p.links.connect(ctx, s, func(address string, timeout time.Duration) (*tls.Conn, error) {
		return p.dialDataAt(ctx, s, address, timeout, protocols...)
	})
}

// dialDataAt is dialData at one address, which may take so long to answer.
func (p *peers) dialDataAt(ctx context.Context, s *argonv1.Server, address string, timeout time.Duration, protocols ...string) (*tls.Conn, error) {
	dialer := net.Dialer{Timeout: timeout}
	nc, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(address, strconv.Itoa(int(s.GetDataPort()))))
	if err != nil {
		return nil, fmt.Errorf("connecting to the data port of server %s: %w", s.GetMeta().GetName(), err)
	}
	conn := tls.Client(cork.New(nc), p.config(s.GetMeta().GetId(), protocols...))
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("connecting to the data port of server %s: %w", s.GetMeta().GetName(), err), conn.Close())
	}
	return conn, nil
}

// close ends idle connections.
func (p *peers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.clients {
		c.http.CloseIdleConnections()
	}
}
