package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/renameio/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// RefreshCA replaces the CA certificates in a credentials directory with the cluster's current ones, so that
// a CA is no longer trusted after its rotation. The client must use that directory's credentials.
func (c *Client) RefreshCA(ctx context.Context, dir string) error {
	options, err := c.Auth.GetLoginOptions(ctx, &argonv1.GetLoginOptionsRequest{})
	if err != nil {
		return fmt.Errorf("fetch the cluster CA: %w", err)
	}
	current := []byte(options.GetCaCertificatePem())
	if len(parseCAs(current)) == 0 {
		return errors.New("fetch the cluster CA: the response contains no certificate")
	}
	path := filepath.Join(dir, caFile)
	if saved, err := os.ReadFile(path); err == nil && bytes.Equal(saved, current) {
		return nil
	}
	if err := renameio.WriteFile(path, current, 0o644); err != nil {
		return fmt.Errorf("save the cluster CA: %w", err)
	}
	return nil
}

// parseCAs returns the certificates in PEM-encoded text, and skips all other blocks.
func parseCAs(text []byte) (cas []*x509.Certificate) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if ca, err := x509.ParseCertificate(block.Bytes); err == nil {
			cas = append(cas, ca)
		}
	}
	return cas
}

// trustSuccessors makes config accept a server whose certificate was issued by one of the CAs or by a
// successor. The standard verification cannot follow a succession, because a cluster's CAs have path length 0.
func trustSuccessors(config *tls.Config, cas []*x509.Certificate) {
	config.InsecureSkipVerify = true // VerifyConnection checks the chain and the name.
	config.VerifyConnection = func(state tls.ConnectionState) error {
		roots := x509.NewCertPool()
		for _, ca := range withSuccessors(cas, state.PeerCertificates[1:]) {
			roots.AddCert(ca)
		}
		_, err := state.PeerCertificates[0].Verify(x509.VerifyOptions{DNSName: serverName, Roots: roots})
		return err
	}
}

// withSuccessors returns the CAs and their successors. A server's chain lists the succession certificates,
// in which each CA certifies the key of the next, oldest first.
func withSuccessors(cas, chain []*x509.Certificate) []*x509.Certificate {
	trusted := slices.Clone(cas)
	for _, c := range chain {
		if !slices.ContainsFunc(c.URIs, isSuccession) || slices.ContainsFunc(trusted, c.Equal) {
			continue
		}
		if slices.ContainsFunc(trusted, func(ca *x509.Certificate) bool { return c.CheckSignatureFrom(ca) == nil }) {
			trusted = append(trusted, c)
		}
	}
	return trusted
}

func isSuccession(u *url.URL) bool { return u.Scheme == "argon" && u.Host == "succession" }
