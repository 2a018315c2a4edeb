package cluster

import (
	"crypto/x509"
	"fmt"
	"time"

	"github.com/argon-cluster/argon/internal/cluster/certs"
)

// CheckClock returns ErrClock if the local time makes TLS connections to peers impossible. That is
// the case if the server's certificate or the CA's certificate is not valid yet, or if the CA's
// certificate has expired. A host's clock may be wrong between boot and the first time
// synchronization.
//
// An expired server certificate does not indicate a wrong clock. The server may have been off for a
// long time, and Start renews the certificate.
func (m *Member) CheckClock() error {
	creds := m.credentials()
	if creds == nil {
		return nil
	}
	now, ca, own := m.opts.Now(), creds.Bundle().CA(), creds.Bundle().Certificate.Leaf
	for _, cert := range []*x509.Certificate{ca, own} {
		if now.Before(cert.NotBefore) || now.After(ca.NotAfter) {
			return fmt.Errorf("%w: local time is %s, but the certificate of %q is valid from %s to %s: set the clock", certs.ErrClock,
				now.UTC().Format(time.RFC3339), cert.Subject.CommonName, cert.NotBefore.UTC().Format(time.RFC3339),
				cert.NotAfter.UTC().Format(time.RFC3339))
		}
	}
	return nil
}
