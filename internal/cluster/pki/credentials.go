package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// Credentials are what this server shows and what it believes. Connections that are made
// from them find the present ones; those that there are go on. Safe for concurrent use.
type Credentials struct {
	Current atomic.Pointer[Bundle]
	// Superseded is told when a server of a later incarnation was met.
	Superseded *Signal
	// Removed is told when a voter has refused this server as one that was removed.
	Removed *Signal
	// Demoted is set while this server's record confines it. Its certificate follows later.
	Demoted atomic.Bool
}

// Bundle are credentials at one time. Nobody changes them.
type Bundle struct {
	// Certificate has a chain that ends with all that others may want to see: the authorities, of
	// which a joining server knows one by its fingerprint, and the successions.
	Certificate tls.Certificate
	// Identity the own certificate says that this server is, and signer who signed it.
	Identity Identity
	Signer   *x509.Certificate
	// Trusted are the authorities, the present one first; there is another while it is changed.
	Trusted []*x509.Certificate
	pool    *x509.CertPool
	// Successions prove the incarnation; see succession.go.
	Successions [][]byte
}

// NewCredentials parses the trusted CAs and a server's certificate and key, all in PEM form.
func NewCredentials(casPEM, certPEM, keyPEM []byte) (*Credentials, error) {
	trusted, err := ParseCertificates(casPEM)
	if err != nil {
		return nil, fmt.Errorf("the certificate authority: %w", err)
	}
	own, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("the server's certificate and key: %w", err)
	}
	// What the time is, is for CheckClock.
	p, err := NewBundle(own, trusted, nil, own.Leaf.NotBefore)
	if err != nil {
		return nil, err
	}
	c := &Credentials{Superseded: NewSignal(), Removed: NewSignal()}
	c.Current.Store(p)
	return c, nil
}

// NewBundle verifies a server's certificate against the trusted CAs at the given time, and builds
// the chain that the server presents.
func NewBundle(own tls.Certificate, trusted []*x509.Certificate, successions [][]byte, at time.Time) (*Bundle, error) {
	who, err := VerifyServerAt(own.Leaf, at, trusted...)
	if err != nil {
		return nil, err
	}
	p := &Bundle{Certificate: own, Identity: who, Trusted: trusted, pool: x509.NewCertPool(), Successions: successions}
	p.Certificate.Certificate = [][]byte{own.Leaf.Raw}
	for _, ca := range trusted {
		p.pool.AddCert(ca)
		p.Certificate.Certificate = append(p.Certificate.Certificate, ca.Raw)
		if own.Leaf.CheckSignatureFrom(ca) == nil {
			p.Signer = ca
		}
	}
	p.Certificate.Certificate = append(p.Certificate.Certificate, successions...)
	return p, nil
}

// CA is the present authority.
func (p *Bundle) CA() *x509.Certificate { return p.Trusted[0] }

// WithCertificate are the papers with another certificate for the same server and key.
func (p *Bundle) WithCertificate(cert *x509.Certificate, now time.Time) (*Bundle, error) {
	own := p.Certificate
	own.Leaf = cert
	next, err := NewBundle(own, p.Trusted, p.Successions, now)
	if err != nil {
		return nil, fmt.Errorf("the new certificate: %w", err)
	}
	if next.Identity.ID != p.Identity.ID || next.Identity.Serial != p.Identity.Serial || !SamePublicKey(cert.PublicKey, p.Certificate.Leaf.PublicKey) {
		return nil, errors.New("the new certificate is for another server, or another key")
	}
	return next, nil
}

// Bundle are the present papers.
func (c *Credentials) Bundle() *Bundle { return c.Current.Load() }

// VerifyServer checks that a certificate is one of a server of the cluster
// with these authorities. Who it is is told by an identity, not by an address.
func VerifyServer(cert *x509.Certificate, trusted ...*x509.Certificate) (Identity, error) {
	return VerifyServerAt(cert, time.Time{}, trusted...)
}

// VerifyServerAt is verifyServer at a time; zero: now.
func VerifyServerAt(cert *x509.Certificate, at time.Time, trusted ...*x509.Certificate) (Identity, error) {
	roots := x509.NewCertPool()
	for _, ca := range trusted {
		roots.AddCert(ca)
	}
	_, err := cert.Verify(x509.VerifyOptions{
		Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, CurrentTime: at,
	})
	if invalid := (x509.CertificateInvalidError{}); errors.As(err, &invalid) && invalid.Reason == x509.Expired {
		return Identity{}, fmt.Errorf("the certificate is not valid at this host's time: check the clocks of both servers: %w", err)
	}
	if err != nil {
		return Identity{}, fmt.Errorf("the certificate is not one of this cluster: %w", err)
	}
	id, err := IdentityOf(cert)
	if err == nil && id.Kind != KindServer {
		err = errors.New("the certificate is not a server's")
	}
	return id, err
}

// ServerTLS is for listeners.
func (c *Credentials) ServerTLS(clients tls.ClientAuthType, protocols []string) *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS13, ClientAuth: clients, NextProtos: protocols}
	c.serveFrom(config)
	return config
}

// serveFrom has a listener's configuration show and believe what is so at each connection.
// It is also good for one connection by itself, where somebody else's GetConfigForClient
// returns it.
func (c *Credentials) serveFrom(config *tls.Config) {
	config.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.Bundle().Certificate, nil }
	config.ClientCAs = c.Bundle().pool
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		next := config.Clone()
		next.GetConfigForClient, next.ClientCAs = nil, c.Bundle().pool
		return next, nil
	}
}

// ClientTLS is for connections to one server, or to any if serverID is empty.
func (c *Credentials) ClientTLS(serverID string, protocols []string) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.Bundle().Certificate, nil },
		NextProtos:           protocols,
		// What Go would verify is the address; VerifyConnection checks the
		// chain, and the identity instead.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			now := c.Bundle()
			id, err := VerifyServer(state.PeerCertificates[0], now.Trusted...)
			if err != nil {
				if slices.ContainsFunc(now.Trusted, func(ca *x509.Certificate) bool { return supersededBy(state.PeerCertificates, ca) > 0 }) {
					c.Superseded.Notify()
					return ErrSuperseded
				}
				return err
			}
			if serverID != "" && id.ID != serverID {
				return fmt.Errorf("server %s answers in the place of server %s", id.ID, serverID)
			}
			return nil
		},
	}
}

// UnconfinedClientTLS is for connections to any server that has the vote role.
func (c *Credentials) UnconfinedClientTLS() *tls.Config {
	config := c.ClientTLS("", nil)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		return RequireVoteRole(state)
	}
	return config
}

// PeerTLS is for both ends of connections. Each end accepts any server that is not confined.
func (c *Credentials) PeerTLS() *tls.Config {
	config := c.UnconfinedClientTLS()
	config.ClientAuth = tls.RequireAndVerifyClientCert
	c.serveFrom(config)
	return config
}

// Confined reports whether this server's certificate or its record confines it.
func (c *Credentials) Confined() bool {
	return c.Demoted.Load() || IsConfined(c.Bundle().Certificate.Leaf)
}
