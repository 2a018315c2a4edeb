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
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

const (
	dialTimeout  = 5 * time.Second
	admitTimeout = 20 * time.Second
)

// SaveResponse checks the certificate that a member sent and writes it.
func SaveResponse(d identity.Dir, res *argonv1.AdmitResponse, key crypto.Signer, tok Token) (*pki.Credentials, error) {
	ca, err := pki.ParseCertificate([]byte(res.GetCluster().GetCaCertificatePem()))
	if err != nil {
		return nil, fmt.Errorf("the certificate authority: %w", err)
	}
	if pki.FingerprintOf(ca) != tok.Fingerprint {
		return nil, errors.New("the certificate authority is not the one that the token names")
	}
	if len(res.GetEtcdEndpoints()) == 0 {
		return nil, errors.New("no server keeps the catalog")
	}
	keyPEM, err := pki.EncodeKey(key)
	if err != nil {
		return nil, err
	}
	own, err := pki.ParseCertificate([]byte(res.GetCertificatePem()))
	if err != nil {
		return nil, fmt.Errorf("this server's certificate: %w", err)
	}
	if _, err := pki.VerifyServer(own, ca); err != nil {
		return nil, err
	}
	creds, err := d.SaveCredentials([]byte(record.CABundle(res.GetCluster())), []byte(res.GetCertificatePem()), keyPEM)
	if err != nil {
		return nil, err
	}
	if who := creds.Bundle().Identity; who.ID != res.GetServer().GetMeta().GetId() {
		return nil, fmt.Errorf("the certificate is for server %s", who.ID)
	}
	return creds, nil
}

// Request calls a member whose authority a token pins.
func Request(ctx context.Context, address string, tok Token, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	transport := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: dialTimeout}).DialContext,
		TLSHandshakeTimeout: dialTimeout,
		TLSClientConfig: &tls.Config{
			MinVersion: tls.VersionTLS13,
			// VerifyConnection does it: the token names the authority, and the
			// address may be any of the cluster.
			InsecureSkipVerify: true,
			VerifyConnection:   tok.verify,
		},
		ForceAttemptHTTP2: true,
	}
	defer transport.CloseIdleConnections()
	address = identity.WithPort(address, identity.DefaultAPIPort)
	client := argonv1connect.NewClusterServiceClient(&http.Client{Transport: transport}, "https://"+address)
	res, err := client.Admit(ctx, connect.NewRequest(req))
	if err != nil {
		return nil, admissionError(address, err)
	}
	return res.Msg, nil
}

// verify lets a connection be only if the peer is a server of the cluster
// whose authority has the token's fingerprint.
func (t Token) verify(state tls.ConnectionState) error {
	i := indexFingerprint(state.PeerCertificates, t.Fingerprint)
	if i < 0 {
		return fmt.Errorf("%w: it is of another cluster than this server", errOtherCluster)
	}
	if _, err := pki.VerifyServer(state.PeerCertificates[0], state.PeerCertificates[i]); err != nil {
		return err
	}
	return pki.RequireVoteRole(state) // A confined server could use the token itself.
}

var errOtherCluster = errors.New("the token does not fit")

func indexFingerprint(chain []*x509.Certificate, fingerprint [32]byte) int {
	for i, cert := range chain {
		if pki.FingerprintOf(cert) == fingerprint {
			return i
		}
	}
	return -1
}

// admissionError says in one line why a member did not admit this server.
func admissionError(address string, err error) error {
	var answer *connect.Error
	var network *net.OpError
	switch {
	case errors.Is(err, errOtherCluster):
		return fmt.Errorf("join at %s: %w: it is a token of another cluster: check the address, or make a token there", address, ErrToken)
	case errors.Is(err, pki.ErrPeerConfined):
		return fmt.Errorf("join at %s: %w: give the address of a voter", address, pki.ErrPeerConfined)
	case errors.As(err, &network):
		return fmt.Errorf("join at %s: no server answers there: check the address, and that `argon server` runs: %w", address, network)
	case errors.As(err, &answer) && connect.IsWireError(err):
		return connect.NewError(answer.Code(), fmt.Errorf("join at %s: %s", address, answer.Message()))
	default:
		return fmt.Errorf("join at %s: %w", address, err)
	}
}
