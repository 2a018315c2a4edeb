package client

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/renameio/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// FetchCA asks a server for the cluster's CA certificates. It reports whether the server proved its
// identity with a publicly trusted certificate. If not, the caller must compare the [Fingerprint] of
// the result with a known value before using it.
func FetchCA(ctx context.Context, address string) (ca []byte, verified bool, err error) {
	addresses := splitAddresses(address)
	if len(addresses) == 0 {
		return nil, false, fmt.Errorf("client: no server address in %q", address)
	}
	host, _, _ := net.SplitHostPort(addresses[0])
	for _, verify := range []bool{true, false} {
		r := &remote{
			addresses: addresses, config: &tls.Config{
				MinVersion: tls.VersionTLS13, ServerName: host, NextProtos: []string{"h2"}, InsecureSkipVerify: !verify,
			},
		}
		c := newClient(r.transport(), "https://"+serverName, Options{})
		var options *argonv1.GetLoginOptionsResponse
		options, err = c.Auth.GetLoginOptions(ctx, &argonv1.GetLoginOptionsRequest{})
		if c.Close(); err == nil {
			return []byte(options.GetCaCertificatePem()), verify, nil
		}
	}
	return nil, false, err
}

// Fingerprint returns the SHA-256 of a cluster's CA certificates in PEM format, in hexadecimal.
func Fingerprint(ca []byte) string { return fmt.Sprintf("%x", sha256.Sum256(ca)) }

// LoadWithToken returns credentials that consist of a token, and the CA and the servers in dir.
func LoadWithToken(dir, token string) (*Credentials, error) {
	ca, err := os.ReadFile(filepath.Join(dir, caFile))
	if err != nil {
		return nil, fmt.Errorf("read the cluster CA, which `argon login` saves: %w", err)
	}
	servers, err := LoadServers(dir)
	return &Credentials{CA: ca, Token: strings.TrimSpace(token), Servers: servers}, err
}

// SaveLogin writes the token, the CA and the servers to a directory, and replaces an earlier login.
func (c *Credentials) SaveLogin(dir string) error {
	err := errors.Join(os.MkdirAll(dir, 0o700), DeleteLogin(dir)) // The old token must not be paired with the new CA.
	if err == nil {
		err = errors.Join(renameio.WriteFile(filepath.Join(dir, caFile), c.CA, 0o644), SaveServers(dir, c.Servers))
	}
	if err == nil {
		err = renameio.WriteFile(filepath.Join(dir, tokenFile), []byte(c.Token+"\n"), 0o600)
	}
	if err != nil {
		return fmt.Errorf("save login: %w", err)
	}
	return nil
}

// DeleteLogin deletes the token in a credentials directory, if there is one.
func DeleteLogin(dir string) error {
	if err := os.Remove(filepath.Join(dir, tokenFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete login: %w", err)
	}
	return nil
}

// HasCertificate reports whether a credentials directory holds a client certificate.
func HasCertificate(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, certificateFile))
	return err == nil
}
