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

// Kind says what a certificate is for.
type Kind string

// The kinds of certificates.
const (
	KindServer Kind = "server"
	KindClient Kind = "client"
	// KindMonitor is a client that may read metrics, and nothing else.
	KindMonitor Kind = "monitor"
)

// Identity is who a certificate of the cluster says its owner is.
type Identity struct {
	Kind Kind
	// ID is the server's id, or the client's name.
	ID string
	// Serial is the certificate's serial number, hex. Of a server: that of the one that it
	// joined with, as in its record.
	Serial string
	// Expires is when the certificate ends.
	Expires time.Time
	// Confined is set for the certificate of a server without the vote role.
	Confined bool
}

const (
	identityScheme = "argon"
	// joinedWith names, in a renewed certificate of a server, the one that it joined with.
	joinedWith = "joined"
)

// url is how a certificate says it. A server's that has a serial number was renewed.
func (i Identity) url() *url.URL {
	u := &url.URL{Scheme: identityScheme, Host: string(i.Kind), Path: "/" + i.ID}
	if i.Serial != "" {
		u.RawQuery = url.Values{joinedWith: {i.Serial}}.Encode()
	}
	return u
}

// PeerIdentity says who is at the other end of a connection to this server.
// It is an error if the TLS layer has not verified the peer's certificate.
func PeerIdentity(state tls.ConnectionState) (Identity, error) {
	if len(state.PeerCertificates) == 0 {
		return Identity{}, errors.New("the peer has shown no certificate")
	}
	if len(state.VerifiedChains) == 0 {
		return Identity{}, errors.New("the peer's certificate was not verified")
	}
	return IdentityOf(state.PeerCertificates[0])
}

// IdentityOf reads a certificate that was verified.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	for _, u := range cert.URIs {
		id := strings.TrimPrefix(u.Path, "/")
		kind := Kind(u.Host)
		if u.Scheme != identityScheme || id == "" || !slices.Contains([]Kind{KindServer, KindClient, KindMonitor}, kind) {
			continue
		}
		who := Identity{Kind: kind, ID: id, Serial: SerialOf(cert), Expires: cert.NotAfter, Confined: kind == KindServer && IsConfined(cert)}
		if joined := u.Query().Get(joinedWith); kind == KindServer && joined != "" {
			who.Serial = joined
		}
		return who, nil
	}
	return Identity{}, fmt.Errorf("the certificate of %q is neither a server's nor a client's", cert.Subject.CommonName)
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

var ErrPeerConfined = errors.New("the server does not have the vote role")
