package cluster

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// credentials are what this server shows and what it believes. Connections that are made
// from them find the present ones; those that there are go on. Safe for concurrent use.
type credentials struct {
	present atomic.Pointer[papers]
	// superseded is told when a server of a later incarnation was met.
	superseded *verdict
	// removed is told when a voter has refused this server as one that was removed.
	removed *verdict
	// demoted is set while this server's record confines it. Its certificate follows later.
	demoted atomic.Bool
}

// papers are credentials at one time. Nobody changes them.
type papers struct {
	// own has a chain that ends with all that others may want to see: the authorities, of
	// which a joining server knows one by its fingerprint, and the successions.
	own tls.Certificate
	// who the own certificate says that this server is, and signer who signed it.
	who    Identity
	signer *x509.Certificate
	// trusted are the authorities, the present one first; there is another while it is changed.
	trusted []*x509.Certificate
	pool    *x509.CertPool
	// successions prove the incarnation; see succession.go.
	successions [][]byte
}

func newCredentials(casPEM, certPEM, keyPEM []byte) (*credentials, error) {
	trusted, err := parseCertificates(casPEM)
	if err != nil {
		return nil, fmt.Errorf("the certificate authority: %w", err)
	}
	own, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("the server's certificate and key: %w", err)
	}
	// What the time is, is for CheckClock.
	p, err := newPapers(own, trusted, nil, own.Leaf.NotBefore)
	if err != nil {
		return nil, err
	}
	c := &credentials{superseded: newVerdict(), removed: newVerdict()}
	c.present.Store(p)
	return c, nil
}

func newPapers(own tls.Certificate, trusted []*x509.Certificate, successions [][]byte, at time.Time) (*papers, error) {
	who, err := verifyServerAt(own.Leaf, at, trusted...)
	if err != nil {
		return nil, err
	}
	p := &papers{own: own, who: who, trusted: trusted, pool: x509.NewCertPool(), successions: successions}
	p.own.Certificate = [][]byte{own.Leaf.Raw}
	for _, ca := range trusted {
		p.pool.AddCert(ca)
		p.own.Certificate = append(p.own.Certificate, ca.Raw)
		if own.Leaf.CheckSignatureFrom(ca) == nil {
			p.signer = ca
		}
	}
	p.own.Certificate = append(p.own.Certificate, successions...)
	return p, nil
}

// ca is the present authority.
func (p *papers) ca() *x509.Certificate { return p.trusted[0] }

// with are the papers with another certificate for the same server and key.
func (p *papers) with(cert *x509.Certificate, now time.Time) (*papers, error) {
	own := p.own
	own.Leaf = cert
	next, err := newPapers(own, p.trusted, p.successions, now)
	if err != nil {
		return nil, fmt.Errorf("the new certificate: %w", err)
	}
	if next.who.ID != p.who.ID || next.who.Serial != p.who.Serial || !samePublicKey(cert.PublicKey, p.own.Leaf.PublicKey) {
		return nil, errors.New("the new certificate is for another server, or another key")
	}
	return next, nil
}

// now are the present papers.
func (c *credentials) now() *papers { return c.present.Load() }

// verifyServer checks that a certificate is one of a server of the cluster
// with these authorities. Who it is is told by an identity, not by an address.
func verifyServer(cert *x509.Certificate, trusted ...*x509.Certificate) (Identity, error) {
	return verifyServerAt(cert, time.Time{}, trusted...)
}

// verifyServerAt is verifyServer at a time; zero: now.
func verifyServerAt(cert *x509.Certificate, at time.Time, trusted ...*x509.Certificate) (Identity, error) {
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
	id, err := identityOf(cert)
	if err == nil && id.Kind != KindServer {
		err = errors.New("the certificate is not a server's")
	}
	return id, err
}

// server is for listeners.
func (c *credentials) server(clients tls.ClientAuthType, protocols []string) *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS13, ClientAuth: clients, NextProtos: protocols}
	c.serveFrom(config)
	return config
}

// serveFrom has a listener's configuration show and believe what is so at each connection.
// It is also good for one connection by itself, where somebody else's GetConfigForClient
// returns it.
func (c *credentials) serveFrom(config *tls.Config) {
	config.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.now().own, nil }
	config.ClientCAs = c.now().pool
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		next := config.Clone()
		next.GetConfigForClient, next.ClientCAs = nil, c.now().pool
		return next, nil
	}
}

// client is for connections to one server, or to any if serverID is empty.
func (c *credentials) client(serverID string, protocols []string) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.now().own, nil },
		NextProtos:           protocols,
		// What Go would verify is the address; VerifyConnection checks the
		// chain, and the identity instead.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			now := c.now()
			id, err := verifyServer(state.PeerCertificates[0], now.trusted...)
			if err != nil {
				if slices.ContainsFunc(now.trusted, func(ca *x509.Certificate) bool { return supersededBy(state.PeerCertificates, ca) > 0 }) {
					c.superseded.tell()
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

// unconfinedClient is for connections to any server that has the vote role.
func (c *credentials) unconfinedClient() *tls.Config {
	config := c.client("", nil)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		return requireVoteRole(state)
	}
	return config
}

// both is for both ends of connections. Each end accepts any server that is not confined.
func (c *credentials) both() *tls.Config {
	config := c.unconfinedClient()
	config.ClientAuth = tls.RequireAndVerifyClientCert
	c.serveFrom(config)
	return config
}
