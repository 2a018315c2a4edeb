// Package webcert validates and stores the TLS certificates that browsers get for the console and for routes
// (docs/decisions/0096 and 0124). Package controller/certificates obtains and renews them.
package webcert

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	maxPEMBytes = 32 << 10
	minRSABits  = 2048
	// maxRSABits is the limit of Go's TLS client. It also bounds the CPU time of a handshake.
	maxRSABits = 8192
)

// Certificate is a stored certificate. The zero value means that there is none.
type Certificate struct {
	TLS *tls.Certificate
	// Origin identifies where the certificate came from, such as the URL of an ACME directory. It is empty for an upload
	// for the console.
	Origin string
}

// Parse parses a certificate chain and its key, and checks that browsers can use them now.
func Parse(chainPEM, keyPEM []byte, now time.Time) (*tls.Certificate, error) {
	if n := len(chainPEM) + len(keyPEM); n > maxPEMBytes {
		return nil, fmt.Errorf("certificate and key are too large: %d bytes (limit %d)", n, maxPEMBytes)
	}
	pair, err := tls.X509KeyPair(chainPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	switch leaf := pair.Leaf; {
	case now.After(leaf.NotAfter):
		return nil, fmt.Errorf("certificate expired at %s", leaf.NotAfter.Format(time.RFC3339))
	case now.Before(leaf.NotBefore):
		return nil, fmt.Errorf("certificate is not valid until %s", leaf.NotBefore.Format(time.RFC3339))
	case len(Names(leaf)) == 0:
		return nil, errors.New("certificate has no subject alternative names")
	case len(leaf.ExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth):
		return nil, errors.New("certificate is not valid for TLS server authentication")
	case !browsersAccept(leaf.PublicKey):
		return nil, fmt.Errorf("browsers do not accept this %v key (want ECDSA P-256 or P-384, or RSA of %d to %d bits)",
			leaf.PublicKeyAlgorithm, minRSABits, maxRSABits)
	}
	if _, err := x509.ParseCertificates(slices.Concat(pair.Certificate[1:]...)); err != nil {
		return nil, fmt.Errorf("parse intermediate certificates: %w", err)
	}
	return &pair, nil
}

func browsersAccept(key crypto.PublicKey) bool {
	switch key := key.(type) {
	case *ecdsa.PublicKey:
		return key.Curve == elliptic.P256() || key.Curve == elliptic.P384()
	case *rsa.PublicKey:
		return key.N.BitLen() >= minRSABits && key.N.BitLen() <= maxRSABits
	}
	return false
}

// Hosts returns the console's name and then its IP, omitting those that are not set.
func Hosts(set *argonv1.Settings) []string {
	return slices.DeleteFunc([]string{set.GetConsoleName(), set.GetConsoleIp()}, func(host string) bool { return host == "" })
}

// Names returns a certificate's DNS names and then its IP addresses.
func Names(leaf *x509.Certificate) []string {
	names := slices.Clone(leaf.DNSNames)
	for _, ip := range leaf.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}

// Issuer returns the name of a certificate's CA.
func Issuer(leaf *x509.Certificate) string {
	return cmp.Or(leaf.Issuer.CommonName, leaf.Issuer.String())
}

// RenewAt returns the time at which a third of a certificate's lifetime remains.
func RenewAt(leaf *x509.Certificate) time.Time {
	return leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3)
}

// Status returns a copy of old that describes c and the last ACME failure.
func (c Certificate) Status(old *argonv1.ConsoleStatus, problem string) *argonv1.ConsoleStatus {
	s := &argonv1.ConsoleStatus{ServerId: old.GetServerId(), IpProblem: old.GetIpProblem(), CertificateProblem: problem}
	if c.TLS == nil {
		return s
	}
	s.CertificateSource = argonv1.CertificateSource_CERTIFICATE_SOURCE_UPLOADED
	if c.Origin != "" {
		s.CertificateSource = argonv1.CertificateSource_CERTIFICATE_SOURCE_ACME
	}
	leaf := c.TLS.Leaf
	s.CertificateNames, s.CertificateExpires = Names(leaf), timestamppb.New(leaf.NotAfter)
	s.CertificateIssuer = Issuer(leaf)
	return s
}

// Warnings returns the cluster warnings about the console's certificate.
func Warnings(c *argonv1.Cluster, now time.Time) (warnings []string) {
	status, host := c.GetConsole(), cmp.Or(Hosts(c.GetSettings())...)
	if problem := status.GetCertificateProblem(); problem != "" {
		warnings = append(warnings, fmt.Sprintf("the ACME order for %s failed: %s", host, problem))
	}
	if status.GetCertificateExpires() == nil {
		return warnings
	}
	uploaded := status.GetCertificateSource() == argonv1.CertificateSource_CERTIFICATE_SOURCE_UPLOADED
	if text := Expiry(status.GetCertificateExpires().AsTime(), uploaded || status.GetCertificateProblem() != "", now); text != "" {
		warnings = append(warnings, "the console certificate "+text)
	}
	names := status.GetCertificateNames()
	if uploaded && host != "" && !slices.Contains(names, host) &&
		(&x509.Certificate{DNSNames: names}).VerifyHostname(host) != nil {
		warnings = append(warnings,
			fmt.Sprintf("the console certificate is not valid for %s, so browsers get a certificate from the cluster CA", host))
	}
	return warnings
}

// Expiry returns a phrase such as "expires on 2030-01-31" if a certificate's end deserves a warning, and otherwise "". A
// certificate that is renewed automatically may be short-lived, so its coming end matters only if renewal has stalled.
func Expiry(end time.Time, stalled bool, now time.Time) string {
	switch {
	case end.Before(now):
		return "expired on " + end.Format(time.DateOnly)
	case stalled && end.Sub(now) < record.CertificateExpiryWarning:
		return "expires on " + end.Format(time.DateOnly)
	}
	return ""
}
