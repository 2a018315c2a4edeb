package cluster

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// TLS returns a mutual TLS configuration for both ends of a connection between instances. Each side
// presents its current certificate and rejects peers that do not belong to one of the named apps.
// If no apps are named, only instances of the calling app are accepted.
func (c *Client) TLS(apps ...string) (*tls.Config, error) {
	dir := filepath.Dir(c.socket)
	ca, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	if err != nil {
		return nil, fmt.Errorf("read instance CA certificate: %w", err)
	}
	trusted := x509.NewCertPool()
	if !trusted.AppendCertsFromPEM(ca) {
		return nil, errors.New("no certificate in the instance's ca.pem")
	}
	own := func() (*tls.Certificate, error) { // The certificate is rotated daily.
		cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"))
		return &cert, err
	}
	if len(apps) == 0 {
		cert, err := own()
		if err != nil {
			return nil, fmt.Errorf("load instance certificate: %w", err)
		}
		apps = []string{appOf(cert.Leaf)}
	}
	return &tls.Config{
		RootCAs: trusted, ClientCAs: trusted, ClientAuth: tls.RequireAndVerifyClientCert,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return own() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own() },
		VerifyConnection: func(s tls.ConnectionState) error {
			if is := appOf(s.PeerCertificates[0]); !slices.Contains(apps, is) {
				return fmt.Errorf("TLS peer belongs to app %q (want %s)", is, strings.Join(apps, " or "))
			}
			return nil
		},
	}, nil
}

// appOf returns the app name from a certificate's argon://app/NAME/INSTANCE URI.
func appOf(cert *x509.Certificate) string {
	i := slices.IndexFunc(cert.URIs, func(u *url.URL) bool { return u.Scheme == "argon" && u.Host == "app" })
	if i < 0 {
		return ""
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(cert.URIs[i].Path, "/"), "/")
	return name
}
