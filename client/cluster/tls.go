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

// TLS is a configuration for both ends of connections between copies. Each shows who it is, with
// the certificate that it has then; who is of none of these programs is refused. Without names,
// only copies of this program get in.
func (c *Client) TLS(apps ...string) (*tls.Config, error) {
	dir := filepath.Dir(c.socket)
	ca, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	if err != nil {
		return nil, fmt.Errorf("find the copy's credentials: %w", err)
	}
	trusted := x509.NewCertPool()
	if !trusted.AppendCertsFromPEM(ca) {
		return nil, errors.New("the copy's ca.pem has no certificate")
	}
	own := func() (*tls.Certificate, error) { // it is replaced every day
		cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"))
		return &cert, err
	}
	if len(apps) == 0 {
		cert, err := own()
		if err != nil {
			return nil, fmt.Errorf("read the copy's credentials: %w", err)
		}
		apps = []string{appOf(cert.Leaf)}
	}
	return &tls.Config{
		RootCAs: trusted, ClientCAs: trusted, ClientAuth: tls.RequireAndVerifyClientCert,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return own() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own() },
		VerifyConnection: func(s tls.ConnectionState) error {
			if is := appOf(s.PeerCertificates[0]); !slices.Contains(apps, is) {
				return fmt.Errorf("the other end is program %q, and not %s", is, strings.Join(apps, " or "))
			}
			return nil
		},
	}, nil
}

// appOf is whose copy a certificate is for: it says argon://program/NAME/COPY.
func appOf(cert *x509.Certificate) string {
	i := slices.IndexFunc(cert.URIs, func(u *url.URL) bool { return u.Scheme == "argon" && u.Host == "app" })
	if i < 0 {
		return ""
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(cert.URIs[i].Path, "/"), "/")
	return name
}
