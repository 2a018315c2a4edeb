package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	caLifetime = 30 * 365 * 24 * time.Hour
	// CertificateLifetime is the lifetime of a server certificate. A server renews its certificate
	// when a third of the lifetime remains.
	CertificateLifetime = 90 * 24 * time.Hour
	// Backdate is how far in the past a new certificate's validity starts, so that servers whose
	// clock is behind accept it.
	Backdate = 24 * time.Hour
	// CAKeySecret is the name under which the catalog stores the first CA's key. The keys of CAs
	// that were created by rotation have names with this prefix.
	CAKeySecret = "ca-key"
	// ServerHostname is the DNS name in the certificate of every server that has the vote role.
	// etcd accepts only those servers as peers. ConfinedHostname is the DNS name in the
	// certificates of all other servers. Client certificates contain neither name.
	ServerHostname   = "server.argon.internal"
	ConfinedHostname = "confined.argon.internal"
)

// CA signs the certificates of one cluster.
type CA struct {
	Cert *x509.Certificate
	Key  crypto.Signer
}

// caTemplate returns the fields that are common to all CA certificates of a cluster.
func caTemplate(serial *big.Int, clusterID string, now time.Time) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{Organization: []string{"Argon"}, CommonName: "cluster " + clusterID},
		NotBefore:             now.Add(-Backdate),
		NotAfter:              now.Add(caLifetime),
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
}

// NewCA generates a self-signed CA for a cluster.
func NewCA(clusterID string, now time.Time) (*CA, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	template := caTemplate(serial, clusterID, now)
	template.KeyUsage |= x509.KeyUsageCRLSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("sign CA certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("parse new CA certificate: %w", err)
	}
	return &CA{Cert: cert, Key: key}, nil
}

// parseCA builds a CA from the certificate and key stored in the catalog.
func parseCA(certPEM, keyPEM []byte) (*CA, error) {
	cert, err := ParseCertificate(certPEM)
	if err != nil {
		return nil, fmt.Errorf("parse CA certificate: %w", err)
	}
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("parse CA key: %w", err)
	}
	if !SamePublicKey(key.Public(), cert.PublicKey) {
		return nil, errors.New("CA key does not match the CA certificate")
	}
	return &CA{Cert: cert, Key: key}, nil
}

// FindCA returns the CA that has the given certificate. It calls the "read" function to load the
// CA's private key from the catalog.
func FindCA(certPEM string, read func(name string) ([]byte, error)) (*CA, error) {
	key, err := read(CAKeySecretOf(certPEM))
	if errors.Is(err, catalog.ErrNotFound) {
		key, err = read(CAKeySecret)
	}
	if err != nil {
		return nil, err
	}
	return parseCA([]byte(certPEM), key)
}

// CAKeySecretOf returns the name of the catalog secret that holds a CA's private key. It applies to
// CAs that were created by rotation.
func CAKeySecretOf(certPEM string) string { return CAKeySecret + "-" + record.CAID(certPEM) }

// IssueServer signs a server's certificate, which is valid for both client and server
// authentication. The "joined" argument is the serial number of the certificate with which the
// server joined, or is empty if the server is joining now.
//
// The certificate has a single DNS name, which indicates whether the server is confined. Peers
// grant trust based on that name, so a DNS name must never contain text that the server chooses.
func (a *CA) IssueServer(request []byte, s *argonv1.Server, joined string, now time.Time) (*x509.Certificate, error) {
	id := s.GetMeta().GetId()
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: id},
		NotAfter:    now.Add(CertificateLifetime),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:    []string{ServerHostname},
		URIs:        []*url.URL{Identity{Kind: KindServer, ID: id, Serial: joined}.url()},
	}
	if record.Confined(s) {
		template.DNSNames = []string{ConfinedHostname}
	} else if ip := net.ParseIP(s.GetAddress()); ip != nil {
		template.IPAddresses = []net.IP{ip}
	}
	return a.issue(request, template, now)
}

// RecordCertificate stores a joining server's certificate details and trusted CAs in its record.
// The first entry of cas is the CA that issued the certificate.
func RecordCertificate(s *argonv1.Server, cert *x509.Certificate, cas []string) {
	s.CertificateSerial, s.CertificateExpires = SerialOf(cert), timestamppb.New(cert.NotAfter)
	s.IssuingCa, s.TrustedCas = cas[0], cas
}

// IssueWeb creates a key and a certificate for browsers, valid for the given DNS names and IP
// addresses. The certificate has no identity, so the cluster itself accepts it for nothing.
func (a *CA) IssueWeb(hosts []string, now time.Time) (*tls.Certificate, error) {
	key, request, err := NewRequest()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "Argon"},
		NotAfter:    now.Add(CertificateLifetime),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	leaf, err := a.issue(request, template, now)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{leaf.Raw, a.Cert.Raw}, PrivateKey: key, Leaf: leaf}, nil
}

// IssueClient signs a certificate for a remote administrator or a monitoring system.
func (a *CA) IssueClient(request []byte, who Identity, life time.Duration, now time.Time) (*x509.Certificate, error) {
	return a.issue(request, &x509.Certificate{
		Subject:     pkix.Name{CommonName: who.ID},
		NotAfter:    now.Add(life),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		URIs:        []*url.URL{who.url()},
	}, now)
}

// issue signs the template for the public key in a certificate request. All other fields of the
// request are ignored.
func (a *CA) issue(request []byte, template *x509.Certificate, now time.Time) (*x509.Certificate, error) {
	csr, err := x509.ParseCertificateRequest(request)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	if err := checkPublicKey(csr.PublicKey); err != nil {
		return nil, err
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("%w: verify its signature: %w", ErrRequest, err)
	}
	if template.SerialNumber, err = newSerial(); err != nil {
		return nil, err
	}
	template.NotBefore = now.Add(-Backdate)
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.BasicConstraintsValid = true
	der, err := x509.CreateCertificate(rand.Reader, template, a.Cert, csr.PublicKey, a.Key)
	if err != nil {
		return nil, fmt.Errorf("sign certificate for %s: %w", template.Subject.CommonName, err)
	}
	return x509.ParseCertificate(der)
}

// ErrRequest reports a certificate request that the CA does not sign.
var ErrRequest = errors.New("invalid certificate request")

var errKeyType = fmt.Errorf("%w: unsupported key (want ECDSA P-256, Ed25519 or RSA of 2048 to 8192 bits)", ErrRequest)

// checkPublicKey rejects keys that are too weak to be trusted for years, or so large that verifying a signature can
// take hours. crypto/tls has the same upper limit.
func checkPublicKey(key any) error {
	switch k := key.(type) {
	case *ecdsa.PublicKey:
		if k.Curve.Params().BitSize >= 256 {
			return nil
		}
	case ed25519.PublicKey:
		return nil
	case *rsa.PublicKey:
		if bits := k.N.BitLen(); bits >= 2048 && bits <= 8192 {
			return nil
		}
	}
	return errKeyType
}

// RequestForCertificate creates a certificate request for the key of an existing certificate.
func RequestForCertificate(own *tls.Certificate) (key crypto.Signer, request []byte, err error) {
	key, ok := own.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, nil, fmt.Errorf("a key of type %T cannot sign", own.PrivateKey)
	}
	request, err = requestFor(key)
	return key, request, err
}

func requestFor(key crypto.Signer) ([]byte, error) {
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, fmt.Errorf("create certificate request: %w", err)
	}
	return request, nil
}

// NewRequest generates a key and a certificate request for it.
func NewRequest() (key crypto.Signer, request []byte, err error) {
	key, err = newKey()
	if err != nil {
		return nil, nil, err
	}
	request, err = requestFor(key)
	return key, request, err
}

func newKey() (crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	return key, nil
}

// newSerial returns a random 127-bit serial number.
func newSerial() (*big.Int, error) {
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, fmt.Errorf("generate serial number: %w", err)
	}
	return n, nil
}

// SerialOf returns a certificate's serial number in hex, as stored in records.
func SerialOf(cert *x509.Certificate) string { return cert.SerialNumber.Text(16) }

// FingerprintOf returns the SHA-256 of a certificate, which join tokens pin.
func FingerprintOf(cert *x509.Certificate) [sha256.Size]byte { return sha256.Sum256(cert.Raw) }

// EncodeCertificate returns a certificate in PEM form.
func EncodeCertificate(cert *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
}

// ParseCertificates parses one or more PEM-encoded certificates.
func ParseCertificates(b []byte) ([]*x509.Certificate, error) {
	var all []*x509.Certificate
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		all = append(all, cert)
	}
	if len(all) == 0 {
		return nil, errors.New("not a certificate in PEM form")
	}
	return all, nil
}

// ParseCertificate parses the first PEM block of b as a certificate.
func ParseCertificate(b []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(b)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, errors.New("not a certificate in PEM form")
	}
	return x509.ParseCertificate(block.Bytes)
}

// EncodeKey returns a private key in PKCS #8 PEM form.
func EncodeKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode private key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

func parseKey(b []byte) (crypto.Signer, error) {
	block, _ := pem.Decode(b)
	if block == nil || block.Type != "PRIVATE KEY" {
		return nil, errors.New("not a private key in PEM form")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("a key of type %T cannot sign", key)
	}
	return signer, nil
}

// SamePublicKey reports whether two public keys are equal.
func SamePublicKey(a, b any) bool {
	k, ok := a.(interface{ Equal(crypto.PublicKey) bool })
	return ok && k.Equal(b)
}

// CAIDs returns the IDs of the given CA certificates.
func CAIDs(all []*x509.Certificate) []string {
	ids := make([]string, len(all))
	for i, ca := range all {
		ids[i] = record.CAID(string(EncodeCertificate(ca)))
	}
	return ids
}

// SameCAs reports whether two lists have the same CA IDs, in any order.
func SameCAs(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
