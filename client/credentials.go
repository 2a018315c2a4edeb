package client

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Credentials holds the PEM-encoded certificates and key of a remote client.
type Credentials struct {
	CA          []byte // the cluster's CA certificate
	Certificate []byte
	Key         []byte
	// Token is a session token or an API token. It is used instead of Certificate and Key.
	Token string
	// Servers holds the last known addresses of the cluster's servers. It may be empty.
	Servers []string
}

// The files in a credentials directory.
const (
	caFile          = "ca.pem"
	certificateFile = "client.pem"
	keyFile         = "client.key"
	tokenFile       = "token"
	serversFile     = "servers" // one address per line
)

// RequestCredentials generates a private key locally and asks the cluster to sign a certificate for
// that key. The certificate is issued to the given client name. A ttl of 0 selects the cluster's
// default lifetime.
func (c *Client) RequestCredentials(ctx context.Context, name string, ttl time.Duration) (*Credentials, error) {
	return c.requestCredentials(ctx, &argonv1.IssueClientCertificateRequest{Name: name, Ttl: durationpb.New(ttl)})
}

// RequestUserCredentials is like RequestCredentials, but the certificate belongs to the given user
// instead of the caller.
func (c *Client) RequestUserCredentials(ctx context.Context, name, user string, ttl time.Duration) (*Credentials, error) {
	return c.requestCredentials(ctx, &argonv1.IssueClientCertificateRequest{Name: name, User: user, Ttl: durationpb.New(ttl)})
}

// RequestMetricsCredentials is like RequestCredentials, but for a monitoring system. The
// credentials are valid only for GET /metrics, on every server.
func (c *Client) RequestMetricsCredentials(ctx context.Context, name string, ttl time.Duration) (*Credentials, error) {
	return c.requestCredentials(ctx, &argonv1.IssueClientCertificateRequest{Name: name, Ttl: durationpb.New(ttl), MetricsOnly: true})
}

// RenewCredentials has the cluster sign a new certificate for the same key, name and validity
// period. During a CA rotation, the current CA signs it.
func (c *Client) RenewCredentials(ctx context.Context, old *Credentials) (*Credentials, error) {
	pair, err := tls.X509KeyPair(old.Certificate, old.Key)
	if err != nil {
		return nil, fmt.Errorf("load client certificate: %w", err)
	}
	key, ok := pair.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("client certificate: key of type %T cannot sign", pair.PrivateKey)
	}
	life := pair.Leaf.NotAfter.Sub(pair.Leaf.NotBefore) - backdate
	return c.certify(ctx, &argonv1.IssueClientCertificateRequest{
		Name: pair.Leaf.Subject.CommonName, Ttl: durationpb.New(max(life, 0).Truncate(time.Second)),
	}, key)
}

// backdate is the amount by which a certificate's NotBefore time precedes the time of issue.
const backdate = 24 * time.Hour

func (c *Client) requestCredentials(ctx context.Context, req *argonv1.IssueClientCertificateRequest) (*Credentials, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	return c.certify(ctx, req, key)
}

func (c *Client) certify(ctx context.Context, req *argonv1.IssueClientCertificateRequest, key crypto.Signer) (_ *Credentials, err error) {
	name := req.GetName()
	req.CertificateRequest, err = x509.CreateCertificateRequest(rand.Reader,
		&x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}, key)
	if err != nil {
		return nil, fmt.Errorf("create certificate request for %s: %w", name, err)
	}
	res, err := c.Cluster.IssueClientCertificate(ctx, req)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode key of %s: %w", name, err)
	}
	return &Credentials{
		CA:          []byte(res.CaCertificatePem),
		Certificate: []byte(res.CertificatePem),
		Key:         pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}),
		Servers:     res.GetServers(),
	}, nil
}

// LoadCredentials reads the credentials written by [Credentials.Save] or
// [Credentials.SaveLogin]. A login takes precedence over a certificate.
func LoadCredentials(dir string) (*Credentials, error) {
	if token, err := os.ReadFile(filepath.Join(dir, tokenFile)); err == nil {
		return LoadWithToken(dir, string(token))
	}
	c := &Credentials{}
	for _, f := range []struct {
		name string
		into *[]byte
	}{{caFile, &c.CA}, {certificateFile, &c.Certificate}, {keyFile, &c.Key}} {
		data, err := os.ReadFile(filepath.Join(dir, f.name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("client certificate: no %s in %s: log in with `argon login`, or create one with "+
				"`argon client create` on a server and copy it here, or set its directory with --certs",
				f.name, dir)
		}
		if err != nil {
			return nil, fmt.Errorf("read client certificate: %w", err)
		}
		*f.into = data
	}
	// Ignore the error: the server list is optional, and without it the caller must specify a
	// server.
	c.Servers, _ = LoadServers(dir)
	return c, nil
}

// LoadServers reads the server addresses from a credentials directory. The result is empty if the
// directory has no list.
func LoadServers(dir string) ([]string, error) {
	data, err := os.ReadFile(filepath.Join(dir, serversFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read server list: %w", err)
	}
	return strings.Fields(string(data)), nil
}

// SaveServers writes the server addresses to a credentials directory, if they have changed.
func SaveServers(dir string, servers []string) error {
	if known, err := LoadServers(dir); err == nil && slices.Equal(known, servers) {
		return nil
	}
	if err := renameio.WriteFile(filepath.Join(dir, serversFile), serverLines(servers), 0o644); err != nil {
		return fmt.Errorf("write server list: %w", err)
	}
	return nil
}

func serverLines(servers []string) []byte {
	return []byte(strings.Join(append(slices.Clone(servers), ""), "\n"))
}

// Save writes the credentials to a directory, which it creates if necessary. The key is readable
// only by its owner. Save never overwrites a file, and returns fs.ErrExist instead.
func (c *Credentials) Save(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("save client certificate: %w", err)
	}
	for _, f := range []struct {
		name string
		data []byte
		mode fs.FileMode
	}{
		{keyFile, c.Key, 0o600},
		{certificateFile, c.Certificate, 0o644},
		{caFile, c.CA, 0o644},
		{serversFile, serverLines(c.Servers), 0o644},
	} {
		if err := writeNew(filepath.Join(dir, f.name), f.data, f.mode); err != nil {
			return fmt.Errorf("save client certificate: %w", err)
		}
	}
	return nil
}

// Replace overwrites the credentials in a directory with renewed ones. They must be for the same
// key. The files are consistent with each other at all times.
func (c *Credentials) Replace(dir string) error {
	for _, f := range []struct {
		name string
		data []byte
	}{{caFile, c.CA}, {certificateFile, c.Certificate}, {serversFile, serverLines(c.Servers)}} {
		if err := renameio.WriteFile(filepath.Join(dir, f.name), f.data, 0o644); err != nil {
			return fmt.Errorf("save client certificate: %w", err)
		}
	}
	return nil
}

func writeNew(path string, data []byte, mode fs.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// tlsConfig returns a configuration that trusts only the cluster's CA.
func (c *Credentials) tlsConfig() (*tls.Config, error) {
	var pairs []tls.Certificate
	if c.Token == "" && len(c.Certificate)+len(c.Key) > 0 {
		pair, err := tls.X509KeyPair(c.Certificate, c.Key)
		if err != nil {
			return nil, fmt.Errorf("load client certificate: %w", err)
		}
		pairs = append(pairs, pair)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(c.CA) {
		return nil, errors.New("client certificate: CA file contains no certificate")
	}
	config := &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: pairs,
		RootCAs:      roots,
		ServerName:   serverName,
		NextProtos:   []string{"h2"},
	}
	if len(pairs) == 0 { // A client certificate is renewed together with its CA, but a token outlives the CA.
		trustSuccessors(config, parseCAs(c.CA))
	}
	return config, nil
}
