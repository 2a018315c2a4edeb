package admission

import (
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/httplimit"
)

const (
	dialTimeout  = 5 * time.Second
	admitTimeout = 20 * time.Second
)

// SaveResponse verifies the certificate in an admission response and saves the credentials.
func SaveResponse(d identity.Dir, res *argonv1.AdmitResponse, key crypto.Signer, tok Token) (*pki.Credentials, error) {
	ca, err := pki.ParseCertificate([]byte(res.GetCluster().GetCaCertificatePem()))
	if err != nil {
		return nil, fmt.Errorf("parse CA certificate: %w", err)
	}
	if pki.FingerprintOf(ca) != tok.Fingerprint {
		return nil, errors.New("CA certificate does not match the token's fingerprint")
	}
	if len(res.GetEtcdEndpoints()) == 0 {
		return nil, errors.New("the cluster's join response lists no etcd endpoints")
	}
	keyPEM, err := pki.EncodeKey(key)
	if err != nil {
		return nil, err
	}
	own, err := pki.ParseCertificate([]byte(res.GetCertificatePem()))
	if err != nil {
		return nil, fmt.Errorf("parse server certificate: %w", err)
	}
	if _, err := pki.VerifyServer(own, ca); err != nil {
		return nil, err
	}
	creds, err := d.SaveCredentials([]byte(record.CABundle(res.GetCluster())), []byte(res.GetCertificatePem()), keyPEM)
	if err != nil {
		return nil, err
	}
	if who := creds.Bundle().Identity; who.ID != res.GetServer().GetMeta().GetId() {
		return nil, fmt.Errorf("certificate was issued for another server, %s", who.ID)
	}
	return creds, nil
}

// Request asks the cluster member at the given address to admit this server. It trusts only the CA
// whose fingerprint is in the join token.
func Request(ctx context.Context, address string, tok Token, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	transport := &http.Transport{
		MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes,
		DialContext:            (&net.Dialer{Timeout: dialTimeout}).DialContext,
		TLSHandshakeTimeout:    dialTimeout,
		TLSClientConfig: &tls.Config{
			MinVersion: tls.VersionTLS13,
			// Skip the standard TLS verification and use VerifyConnection instead. The peer may be
			// any server of the cluster, and it is verified against the CA that the join token
			// pins.
			InsecureSkipVerify: true,
			VerifyConnection:   tok.verify,
		},
		ForceAttemptHTTP2: true,
	}
	defer transport.CloseIdleConnections()
	address = identity.WithPort(address, identity.DefaultAPIPort)
	client := argonv1connect.NewClusterServiceClient(&http.Client{Transport: transport}, "https://"+address)
	res, err := client.Admit(ctx, req)
	if err != nil {
		return nil, admissionError(address, err)
	}
	return res, nil
}

// verify accepts a connection only if the peer is a server whose CA has the token's fingerprint.
func (t Token) verify(state tls.ConnectionState) error {
	i := slices.IndexFunc(state.PeerCertificates, func(c *x509.Certificate) bool { return pki.FingerprintOf(c) == t.Fingerprint })
	if i < 0 {
		return fmt.Errorf("%w: token and server belong to different clusters", errOtherCluster)
	}
	if _, err := pki.VerifyServer(state.PeerCertificates[0], state.PeerCertificates[i]); err != nil {
		return err
	}
	return pki.RequireVoteRole(state) // A confined server must not see the token, because it could use it.
}

var errOtherCluster = errors.New("token does not match the server's CA")

// admissionError converts a failed admission request to a one-line error.
func admissionError(address string, err error) error {
	var answer *connect.Error
	var network *net.OpError
	switch {
	case errors.Is(err, errOtherCluster):
		return fmt.Errorf("join at %s: %w: token belongs to another cluster: check the address", address, ErrToken)
	case errors.Is(err, pki.ErrPeerConfined):
		return fmt.Errorf("join at %s: %w: specify the address of a voter", address, pki.ErrPeerConfined)
	case errors.As(err, &network):
		return fmt.Errorf("join at %s: server is unreachable: check the address and that its daemon is running: %w", address, network)
	case errors.As(err, &answer) && connect.IsWireError(err):
		refusal := connect.NewWireError(answer.Code(), fmt.Errorf("join at %s: %s", address, answer.Message()))
		for _, detail := range answer.Details() { // The details hold the reason code and the remedies.
			refusal.AddDetail(detail)
		}
		return refusal
	default:
		return fmt.Errorf("join at %s: %w", address, err)
	}
}
