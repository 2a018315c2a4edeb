// Package credential issues the TLS certificates with which app instances prove their identity.
//
// It contains the app CA and the instance certificates. Certificates for servers and administrators
// belong in package cluster. An app's certificate is never accepted as a server or administrator
// certificate.
package credential

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/argon-cluster/argon/internal/host/nofollow"
)

// Names of the files in an instance's certificate directory. Only the certificate changes on
// renewal.
const (
	CAFile          = "ca.pem"
	CertificateFile = "cert.pem"
	KeyFile         = "key.pem"
)

const (
	// validity is a certificate's lifetime, and renewInterval is how often it is replaced. Renewal
	// can therefore fail for two days without harm.
	validity      = 72 * time.Hour
	renewInterval = 24 * time.Hour
	// backdate is the amount by which a certificate's NotBefore time precedes the time of issue. It
	// allows for peers whose clocks are behind, by as much as the servers' own certificates do.
	backdate = 24 * time.Hour
)

// CA signs certificates for all apps in a cluster. The CA is not stored: every server with the vote
// role derives the same one.
type CA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// Seed derives the CA's seed from the secret encryption key. The key cannot be recovered from the
// seed.
func Seed(key []byte) ([]byte, error) {
	return hkdf.Key(sha256.New, key, nil, "argon programs' authority", 32)
}

// ProjectSeed returns the seed of a project's app CA. Each project has its own CA, because apps in
// different projects can have the same name. project is a catalog.State.ProjectIdentity. The default project uses
// the cluster's seed.
func ProjectSeed(seed []byte, project string) ([]byte, error) {
	if project == "" {
		return seed, nil
	}
	return hkdf.Key(sha256.New, seed, nil, "app CA of project "+project, len(seed))
}

// Derive computes the CA from its seed.
func Derive(seed []byte, clusterID string) (*CA, error) {
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), seed)
	if err != nil {
		return nil, fmt.Errorf("derive app CA key: %w", err) // happens for one in 2^32 seeds
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{Organization: []string{"Argon"}, CommonName: "programs of cluster " + clusterID},
		NotBefore:    time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:     time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // no expiry: RFC 5280, section 4.1.2.5
		KeyUsage:     x509.KeyUsageCertSign, BasicConstraintsValid: true, IsCA: true, MaxPathLenZero: true,
	}
	// Without a random source, the signature is deterministic too (RFC 6979).
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("self-sign app CA: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	return &CA{cert, key}, err
}

// Owner identifies the app instance that a certificate is issued to.
type Owner struct {
	App      string
	Instance int
	// Names and Addresses are the instance's DNS names and IP addresses.
	Names     []string
	Addresses []netip.Addr
}

// certify signs a certificate for both server and client authentication.
func (a *CA) certify(o Owner, key *ecdsa.PublicKey, now time.Time) ([]byte, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	number := strconv.Itoa(o.Instance)
	template := &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: o.App + "-" + number},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(validity),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:    o.Names, BasicConstraintsValid: true,
		URIs: []*url.URL{{Scheme: "argon", Host: "app", Path: "/" + o.App + "/" + number}},
	}
	for _, ip := range o.Addresses {
		template.IPAddresses = append(template.IPAddresses, net.IP(ip.AsSlice()))
	}
	return x509.CreateCertificate(rand.Reader, template, a.cert, key, a.key)
}

// Signed is an instance's certificate and the certificate of the CA that signed it, both
// DER-encoded.
type Signed struct{ Certificate, CA []byte }

// ErrPublicKey reports a public key that Sign does not accept.
var ErrPublicKey = errors.New("invalid public key (want ECDSA P-256 as DER-encoded SubjectPublicKeyInfo)")

// Sign certifies a DER-encoded public key for an instance.
func (a *CA) Sign(o Owner, publicKey []byte, now time.Time) (Signed, error) {
	parsed, _ := x509.ParsePKIXPublicKey(publicKey) // nil on failure
	key, ok := parsed.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P256() {
		return Signed{}, ErrPublicKey
	}
	der, err := a.certify(o, key, now)
	if err != nil {
		return Signed{}, fmt.Errorf("sign certificate for instance %d of %s: %w", o.Instance, o.App, err)
	}
	return Signed{Certificate: der, CA: a.cert.Raw}, nil
}

// Renew calls RenewWith and signs the certificate locally with this CA.
func (a *CA) Renew(dir string, o Owner, now time.Time) (next time.Time, err error) {
	return RenewWith(dir, now, func(publicKey []byte) (Signed, error) { return a.Sign(o, publicKey, now) })
}

// RenewWith calls the sign function to get a new certificate, writes it into an instance's
// directory, and returns the time of the next renewal. It keeps an existing private key, so that
// key and certificate always match.
func RenewWith(dir string, now time.Time, sign func(publicKey []byte) (Signed, error)) (next time.Time, err error) {
	key, err := loadOrCreateKey(filepath.Join(dir, KeyFile))
	if err != nil {
		return time.Time{}, err
	}
	publicKey, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return time.Time{}, fmt.Errorf("encode public key: %w", err)
	}
	signed, err := sign(publicKey)
	if err != nil {
		return time.Time{}, err
	}
	return now.Add(renewInterval), errors.Join(
		write(filepath.Join(dir, CAFile), "CERTIFICATE", signed.CA),
		write(filepath.Join(dir, CertificateFile), "CERTIFICATE", signed.Certificate),
	)
}

// loadOrCreateKey returns the private key at path. It creates one if the file is missing or
// invalid.
func loadOrCreateKey(path string) (*ecdsa.PrivateKey, error) {
	if text, err := readKeyFile(path); err == nil {
		if block, _ := pem.Decode(text); block != nil {
			if key, err := x509.ParsePKCS8PrivateKey(block.Bytes); err == nil {
				if key, ok := key.(*ecdsa.PrivateKey); ok {
					return key, nil
				}
			}
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return key, write(path, "PRIVATE KEY", der)
}

// maxKeyFileBytes is far more than a PEM-encoded P-256 key needs.
const maxKeyFileBytes = 4096

// readKeyFile reads a key file that the container may have replaced.
func readKeyFile(path string) ([]byte, error) {
	f, err := nofollow.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxKeyFileBytes))
}

// createFile replaces path with a new file. It never writes through a link at path.
func createFile(path string, data []byte) error {
	if err := os.RemoveAll(path); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o444)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// write atomically writes a PEM file that all of an instance's users can read. No other process has
// access to the directory. The file is not synced, because it need not outlive the instance and
// syncing would delay the instance's start.
func write(path, kind string, der []byte) error {
	next := path + ".new"
	err := createFile(next, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	if err == nil {
		err = os.Rename(next, path)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", filepath.Base(path), err)
	}
	return nil
}
