package cluster

import (
	"crypto/x509"
	"fmt"
	"time"

	"github.com/argon-cluster/argon/internal/cluster/certs"
)

// CheckClock fails with ErrClock while nobody could speak to this server: a host's
// clock may be wrong after its start until it is set. A certificate that has ended is no
// sign of that: this server may have been off for long, and Start gets another one.
func (m *Member) CheckClock() error {
	creds := m.credentials()
	if creds == nil {
		return nil
	}
	now, ca, own := m.opts.Now(), creds.Bundle().CA(), creds.Bundle().Certificate.Leaf
	for _, cert := range []*x509.Certificate{ca, own} {
		if now.Before(cert.NotBefore) || now.After(ca.NotAfter) {
			return fmt.Errorf("%w: it is %s here, and the certificate of %q is valid from %s to %s: set the clock", certs.ErrClock,
				now.UTC().Format(time.RFC3339), cert.Subject.CommonName, cert.NotBefore.UTC().Format(time.RFC3339), cert.NotAfter.UTC().Format(time.RFC3339))
		}
	}
	return nil
}
