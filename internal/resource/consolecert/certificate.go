// Package consolecert validates and stores the TLS certificate that browsers get (docs/decisions/0096). Package
// controller/webconsole obtains it from an ACME CA.
package consolecert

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
)

// Certificate is an uploaded or ACME certificate. The zero value means that there is none.
type Certificate struct {
	TLS *tls.Certificate
	// Directory is the URL of the ACME CA that issued the certificate. It is empty for an upload.
	Directory string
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
		return nil, fmt.Errorf("browsers do not accept this %v key (want ECDSA P-256 or P-384, or RSA of at least %d bits)",
			leaf.PublicKeyAlgorithm, minRSABits)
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
		return key.N.BitLen() >= minRSABits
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
	if c.Directory != "" {
		s.CertificateSource = argonv1.CertificateSource_CERTIFICATE_SOURCE_ACME
	}
	leaf := c.TLS.Leaf
	s.CertificateNames, s.CertificateExpires = Names(leaf), timestamppb.New(leaf.NotAfter)
	s.CertificateIssuer = cmp.Or(leaf.Issuer.CommonName, leaf.Issuer.String())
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
	// An ACME certificate may be short-lived, so its expiry matters only while renewal fails.
	uploaded := status.GetCertificateSource() == argonv1.CertificateSource_CERTIFICATE_SOURCE_UPLOADED
	switch end := status.GetCertificateExpires().AsTime(); {
	case end.Before(now):
		warnings = append(warnings, "the console certificate expired on "+end.Format(time.DateOnly))
	case end.Sub(now) < record.CertificateExpiryWarning && (uploaded || status.GetCertificateProblem() != ""):
		warnings = append(warnings, "the console certificate expires on "+end.Format(time.DateOnly))
	}
	names := status.GetCertificateNames()
	if uploaded && host != "" && !slices.Contains(names, host) &&
		(&x509.Certificate{DNSNames: names}).VerifyHostname(host) != nil {
		warnings = append(warnings,
			fmt.Sprintf("the console certificate is not valid for %s, so browsers get a certificate from the cluster CA", host))
	}
	return warnings
}
