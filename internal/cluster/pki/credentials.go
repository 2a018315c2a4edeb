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

// Credentials holds this server's certificate and the CAs that the server trusts. A change to them
// affects only new connections. Credentials is safe for concurrent use.
type Credentials struct {
	Current atomic.Pointer[Bundle]
	// Superseded fires when a peer proves that the cluster was rebuilt by a disaster recovery that
	// did not include this server.
	Superseded *Signal
	// Removed fires when a voter rejects this server as removed from the cluster.
	Removed *Signal
	// Demoted is set while this server's catalog record lacks the vote role. The certificate alone
	// would not show this, because the server receives a confined server's certificate only some
	// time after it loses the role.
	Demoted atomic.Bool
}

// Bundle is an immutable snapshot of the credentials.
type Bundle struct {
	// Certificate is the server's certificate chain: its own certificate, then the CA certificates,
	// then the succession certificates (see succession.go). The chain includes the CA certificates
	// so that a joining server can verify one of them by its fingerprint.
	Certificate tls.Certificate
	// Identity is the identity in the server's certificate, and Signer is the CA that issued it.
	Identity Identity
	Signer   *x509.Certificate
	// Trusted lists the trusted CAs, starting with the current CA. During a CA rotation, the list
	// has a second entry.
	Trusted []*x509.Certificate
	pool    *x509.CertPool
	// Successions holds the succession certificates, which prove that this server's CA has replaced
	// earlier ones; see succession.go.
	Successions [][]byte
}

// NewCredentials parses the trusted CAs and a server's certificate and key, all in PEM form.
func NewCredentials(casPEM, certPEM, keyPEM []byte) (*Credentials, error) {
	trusted, err := ParseCertificates(casPEM)
	if err != nil {
		return nil, fmt.Errorf("parse CA certificates: %w", err)
	}
	own, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("load server certificate and key: %w", err)
	}
	// Verify the certificate as of its NotBefore time. CheckClock validates the current time
	// separately.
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

// CA returns the current CA certificate.
func (p *Bundle) CA() *x509.Certificate { return p.Trusted[0] }

// WithCertificate returns a copy of the bundle with a new certificate for the same server and key.
func (p *Bundle) WithCertificate(cert *x509.Certificate, now time.Time) (*Bundle, error) {
	own := p.Certificate
	own.Leaf = cert
	next, err := NewBundle(own, p.Trusted, p.Successions, now)
	if err != nil {
		return nil, fmt.Errorf("verify new certificate: %w", err)
	}
	if next.Identity.ID != p.Identity.ID || next.Identity.Serial != p.Identity.Serial ||
		!SamePublicKey(cert.PublicKey, p.Certificate.Leaf.PublicKey) {
		return nil, errors.New("new certificate is for a different server or key")
	}
	return next, nil
}

// Bundle returns the current bundle.
func (c *Credentials) Bundle() *Bundle { return c.Current.Load() }

// VerifyServer checks that cert is a server certificate issued by one of the trusted CAs, and
// returns its identity. It does not verify an address.
func VerifyServer(cert *x509.Certificate, trusted ...*x509.Certificate) (Identity, error) {
	return VerifyServerAt(cert, time.Time{}, trusted...)
}

// VerifyServerAt is like VerifyServer at the given time. The zero time means now.
func VerifyServerAt(cert *x509.Certificate, at time.Time, trusted ...*x509.Certificate) (Identity, error) {
	roots := x509.NewCertPool()
	for _, ca := range trusted {
		roots.AddCert(ca)
	}
	_, err := cert.Verify(x509.VerifyOptions{
		Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, CurrentTime: at,
	})
	if invalid := (x509.CertificateInvalidError{}); errors.As(err, &invalid) && invalid.Reason == x509.Expired {
		return Identity{}, fmt.Errorf("certificate is not valid at this host's time: check the clocks of both servers: %w", err)
	}
	if err != nil {
		return Identity{}, fmt.Errorf("certificate was not issued by this cluster: %w", err)
	}
	id, err := IdentityOf(cert)
	if err == nil && id.Kind != KindServer {
		err = errors.New("not a server certificate")
	}
	return id, err
}

// ServerTLS returns a TLS configuration for listeners.
func (c *Credentials) ServerTLS(clients tls.ClientAuthType, protocols []string) *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS13, ClientAuth: clients, NextProtos: protocols}
	c.useCurrentBundle(config)
	return config
}

// useCurrentBundle changes a listener's TLS configuration so that each new connection uses the
// current certificate and CAs. The configuration also works if another configuration's
// GetConfigForClient callback returns it.
func (c *Credentials) useCurrentBundle(config *tls.Config) {
	config.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.Bundle().Certificate, nil }
	config.ClientCAs = c.Bundle().pool
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		next := config.Clone()
		next.GetConfigForClient, next.ClientCAs = nil, c.Bundle().pool
		return next, nil
	}
}

// ClientTLS returns a TLS configuration for connecting to the given server, or to any server if
// serverID is empty.
func (c *Credentials) ClientTLS(serverID string, protocols []string) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.Bundle().Certificate, nil },
		NextProtos:           protocols,
		// Skip Go's default verification, which would check the peer's address. VerifyConnection
		// checks the certificate chain and the peer's identity instead.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			now := c.Bundle()
			id, err := VerifyServer(state.PeerCertificates[0], now.Trusted...)
			if err != nil {
				if slices.ContainsFunc(now.Trusted,
					func(ca *x509.Certificate) bool { return supersededBy(state.PeerCertificates, ca) > 0 }) {
					c.Superseded.Notify()
					return ErrSuperseded
				}
				return err
			}
			if serverID != "" && id.ID != serverID {
				return fmt.Errorf("connected to server %s instead of server %s", id.ID, serverID)
			}
			return nil
		},
	}
}

// UnconfinedClientTLS returns a TLS configuration for connecting to any server that has the vote
// role.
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

// Confined reports whether this server is confined according to either its certificate or its
// catalog record.
func (c *Credentials) Confined() bool {
	return c.Demoted.Load() || IsConfined(c.Bundle().Certificate.Leaf)
}
