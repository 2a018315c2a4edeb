package bus

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"

	"github.com/nats-io/nats-server/v2/server"
)

// routePeers are the servers that have completed a TLS handshake for a route. The zero value is
// ready.
type routePeers struct {
	mu sync.Mutex
	// byPin is keyed by the SHA-256 of a peer's public key, like server.PinnedCertSet.
	byPin map[string]tls.ConnectionState
}

func (p *routePeers) add(state tls.ConnectionState) {
	pin := sha256.Sum256(state.PeerCertificates[0].RawSubjectPublicKeyInfo)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byPin == nil {
		p.byPin = map[string]tls.ConnectionState{}
	}
	p.byPin[hex.EncodeToString(pin[:])] = state
}

// prune forgets the peers for which the allow callback returns an error. It returns the remaining
// peers, or nil if no peer was rejected.
func (p *routePeers) prune(allow func(tls.ConnectionState) error) server.PinnedCertSet {
	p.mu.Lock()
	defer p.mu.Unlock()
	before, remaining := len(p.byPin), server.PinnedCertSet{}
	for pin, state := range p.byPin {
		if allow(state) == nil {
			remaining[pin] = struct{}{}
		} else {
			delete(p.byPin, pin)
		}
	}
	if len(remaining) == before {
		return nil
	}
	return remaining
}

// routeTLS returns the TLS configuration for both ends of a NATS route between servers. The
// configuration checks each peer with MeshOptions.AllowPeer.
func (m *Mesh) routeTLS() *tls.Config {
	config := m.TLS()
	if config == nil || m.AllowPeer == nil {
		return config
	}
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		// crypto/tls leaves VerifiedChains empty on the dialing side, where the configuration's own
		// verification callback checks the chain instead.
		state.VerifiedChains = [][]*x509.Certificate{state.PeerCertificates[:1]}
		if err := m.AllowPeer(state); err != nil {
			return err
		}
		m.peers.add(state)
		return nil
	}
	return config
}

// Revalidate closes the routes to peers that AllowPeer no longer accepts. If this server has
// become confined, Revalidate stops its nats-server, and clients reconnect through a voter.
func (m *Mesh) Revalidate() error {
	if m.confined() {
		m.Close()
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.nats == nil {
		return nil
	}
	remaining := m.peers.prune(m.AllowPeer)
	if remaining == nil {
		return nil
	}
	// The nats-server has no API to close a route. It does close the routes that a new set of
	// pinned certificates excludes, so pin the certificates of the allowed peers. Remove the pins
	// afterwards, so that new servers can connect.
	pinned := m.options.Clone()
	pinned.Cluster.TLSPinnedCerts = remaining
	if err := errors.Join(m.nats.ReloadOptions(pinned), m.nats.ReloadOptions(m.options.Clone())); err != nil {
		m.stop() // closes every route; the next client starts the nats-server again
		return fmt.Errorf("close NATS routes to untrusted servers: %w", err)
	}
	return nil
}
