package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
)

// Kind is the purpose of a certificate.
type Kind string

// The kinds of certificates.
const (
	KindServer Kind = "server"
	KindClient Kind = "client"
	// KindMonitor is a client that may only read metrics.
	KindMonitor Kind = "monitor"
)

// Identity identifies the owner of a certificate issued by the cluster.
type Identity struct {
	Kind Kind
	// ID is the server's ID or the client's name.
	ID string
	// Serial is a certificate serial number in hex. For a client, it belongs to the certificate
	// itself. For a server, it belongs to the certificate with which the server originally joined,
	// and matches the serial number in the server's catalog record.
	Serial string
	// Expires is the certificate's expiry time.
	Expires time.Time
	// Confined is set for the certificate of a server without the vote role.
	Confined bool
}

const (
	identityScheme = "argon"
	// joinSerialParam is a query parameter of the identity URI in a renewed server certificate. Its
	// value is the serial number of the certificate that the server joined with.
	joinSerialParam = "joined"
)

// url encodes the identity as a URI SAN. A server's URI includes a serial number only in a renewed
// certificate.
func (i Identity) url() *url.URL {
	u := &url.URL{Scheme: identityScheme, Host: string(i.Kind), Path: "/" + i.ID}
	if i.Serial != "" {
		u.RawQuery = url.Values{joinSerialParam: {i.Serial}}.Encode()
	}
	return u
}

// PeerIdentity returns the identity of the peer of an incoming connection. It returns an error if
// the TLS layer has not verified the peer's certificate.
func PeerIdentity(state tls.ConnectionState) (Identity, error) {
	if len(state.PeerCertificates) == 0 {
		return Identity{}, errors.New("peer presented no certificate")
	}
	if len(state.VerifiedChains) == 0 {
		return Identity{}, errors.New("peer certificate was not verified")
	}
	return IdentityOf(state.PeerCertificates[0])
}

// IdentityOf returns the identity in a certificate that the caller has verified.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	for _, u := range cert.URIs {
		id := strings.TrimPrefix(u.Path, "/")
		kind := Kind(u.Host)
		if u.Scheme != identityScheme || id == "" || !slices.Contains([]Kind{KindServer, KindClient, KindMonitor}, kind) {
			continue
		}
		who := Identity{
			Kind: kind, ID: id, Serial: SerialOf(cert), Expires: cert.NotAfter,
			Confined: kind == KindServer && IsConfined(cert),
		}
		if joined := u.Query().Get(joinSerialParam); kind == KindServer && joined != "" {
			who.Serial = joined
		}
		return who, nil
	}
	return Identity{}, fmt.Errorf("certificate of %q has no server or client identity", cert.Subject.CommonName)
}

// IsConfined reports whether a certificate is a confined server's.
func IsConfined(cert *x509.Certificate) bool {
	return !slices.Contains(cert.DNSNames, ServerHostname) || slices.Contains(cert.DNSNames, ConfinedHostname)
}

// RequireVoteRole returns an error if the peer of a connection is a confined server.
func RequireVoteRole(state tls.ConnectionState) error {
	if IsConfined(state.PeerCertificates[0]) {
		return ErrPeerConfined
	}
	return nil
}

// ErrPeerConfined is returned by RequireVoteRole.
var ErrPeerConfined = errors.New("the server does not have the vote role")
