package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"

	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/cork"
	"github.com/argon-cluster/argon/internal/host/fairshare"
	"github.com/argon-cluster/argon/internal/network"
)

// This file connects the proxies of different servers. They use the tunnel of published ports, over mutual TLS with
// delegated certificates.

// tunnel returns either end of one tunnel. The relay's end calls opening before it connects to a workload.
func (p *Proxy) tunnel(opening func(network.Target)) *network.Ports {
	t := p.table.Load()
	return network.NewPorts(network.Options{
		ServerID: t.ServerID, Dial: p.dialRelay, MaxConns: 1, Sockets: p.sockets, Log: p.log,
		LocalPort: func(target network.Target) (string, bool) {
			address, ok := t.local[target]
			if ok {
				opening(target)
			}
			return address, ok
		},
	})
}

func (p *Proxy) dialBackend(ctx context.Context, b Backend) (net.Conn, error) {
	return p.tunnel(func(network.Target) {}).Dial(ctx, b.ServerID, b.Target)
}

func (p *Proxy) dialRelay(ctx context.Context, serverID string) (net.Conn, error) {
	t := p.table.Load()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", t.Servers[serverID].Relay)
	if err != nil {
		return nil, err
	}
	secure := tls.Client(tunnelSocket{conn}, t.relayTLS(func(id string, _ *x509.Certificate) bool { return id == serverID }))
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return secure, nil
}

// tunnelSocket keeps TLS from taking the death of the other proxy for the end of its data, as a cork.Conn does.
type tunnelSocket struct{ net.Conn }

func (s tunnelSocket) NetConn() net.Conn { return s.Conn }

func (s tunnelSocket) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	if errors.Is(err, io.EOF) {
		err = cork.ErrTruncated
	}
	return n, err
}

// relayTLS returns the configuration for either end of a tunnel. accepts gets the peer's server ID and its server's
// certificate.
func (t *table) relayTLS(accepts func(id string, server *x509.Certificate) bool) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*t.identity}, SessionTicketsDisabled: true,
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true, //nolint:gosec // VerifyConnection verifies the peer.
		VerifyConnection: func(state tls.ConnectionState) error {
			who, server, err := pki.VerifyDelegate(state.PeerCertificates, t.cas)
			if err == nil && !accepts(who.ID, server) {
				err = fmt.Errorf("unexpected proxy of server %s", who.ID)
			}
			return err
		},
	}
}

// serveRelay serves tunnels until ln is closed and ctx is done. A tunnel has a slot in handshakes until its peer is known, and
// then one in workloads.
func (p *Proxy) serveRelay(
	ctx context.Context, ln net.Listener, handshakes *fairshare.Slots[netip.Prefix], workloads *fairshare.Slots[string],
) {
	var tunnels sync.WaitGroup
	defer tunnels.Wait()
	for {
		conn, err := backoff.Accept(ln.Accept)
		if err != nil {
			return
		}
		release := handshakes.Admit(p.clientOf(conn), func() { _ = conn.Close() })
		tunnels.Go(func() {
			secure, err := p.acceptRelay(ctx, conn)
			if release(); err != nil {
				p.log.Debug("rejected a tunnel", "from", conn.RemoteAddr(), "err", err)
				_ = conn.Close()
				return
			}
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			p.tunnel(func(t network.Target) { context.AfterFunc(ctx, workloads.Admit(t.MachineID, cancel)) }).ServeTunnel(ctx, secure)
		})
	}
}

// acceptRelay admits only public proxies, so that a confined server cannot reach other servers' workloads (A3).
func (p *Proxy) acceptRelay(ctx context.Context, conn net.Conn) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	t := p.table.Load()
	secure := tls.Server(tunnelSocket{conn}, t.relayTLS(func(id string, server *x509.Certificate) bool {
		return t.Servers[id].Public && !pki.IsConfined(server)
	}))
	return secure, secure.HandshakeContext(ctx)
}
