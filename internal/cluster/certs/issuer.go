package certs

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// SignClient signs a certificate for a remote administrator or a monitoring system. req carries a DER-encoded PKCS #10
// request. The certificate has no rights until the caller has stored the returned record.
func (i *Issuer) SignClient(
	ctx context.Context, req *argonv1.IssueClientCertificateRequest, life time.Duration,
) (certificatePEM string, _ *argonv1.ClientCertificate, _ error) {
	p, err := i.Session()
	if err != nil {
		return "", nil, err
	}
	caPEM, err := clientCA(ctx, p)
	if err != nil {
		return "", nil, err
	}
	ca, err := LoadCA(ctx, p, caPEM)
	if err != nil {
		return "", nil, err
	}
	now := i.Now()
	who := pki.Identity{Kind: pki.KindClient, ID: req.GetName()}
	if req.GetMetricsOnly() {
		who.Kind = pki.KindMonitor
	}
	cert, err := ca.IssueClient(req.GetCertificateRequest(), who, life, now)
	if err != nil {
		return "", nil, err
	}
	if err := dropExpiredClients(ctx, p, now); err != nil {
		return "", nil, err
	}
	return string(pki.EncodeCertificate(cert)), &argonv1.ClientCertificate{
		Serial: pki.SerialOf(cert), Client: who.ID, Created: timestamppb.New(now), Expires: timestamppb.New(cert.NotAfter),
		MetricsOnly: req.GetMetricsOnly(), Authority: record.CAID(caPEM),
	}, nil
}

// clientRetention is how long the record of a client certificate is kept after the certificate
// expires. The record is kept because a server whose clock is behind may still consider the
// certificate valid.
const clientRetention = 7 * 24 * time.Hour

// dropExpiredClients deletes the records of expired client certificates. It never deletes the
// record of a revoked certificate, and there are few of those. If a server whose clock is ahead
// deleted such a record, the other servers would accept the revoked certificate again.
func dropExpiredClients(ctx context.Context, p *etcd.Session, now time.Time) error {
	list, err := p.Store.Clients.List(ctx)
	if err != nil {
		return err
	}
	for _, rec := range list {
		if rec.GetRevoked() != nil || now.Sub(rec.GetExpires().AsTime()) < clientRetention {
			continue
		}
		err := p.Store.Clients.Delete(ctx, rec)
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return nil
}

// CurrentCA returns the CA that currently signs server certificates.
func CurrentCA(ctx context.Context, p *etcd.Session) (*pki.CA, error) {
	c, err := p.Store.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	return LoadCA(ctx, p, c.GetCaCertificatePem())
}

// IssueCredentials generates a key and a certificate for a server.
func IssueCredentials(ctx context.Context, p *etcd.Session, s *argonv1.Server, now time.Time) (*pki.Credentials, error) {
	ca, err := CurrentCA(ctx, p)
	if err != nil {
		return nil, err
	}
	key, request, err := pki.NewRequest()
	if err != nil {
		return nil, err
	}
	cert, err := ca.IssueServer(request, s, "", now)
	if err != nil {
		return nil, err
	}
	keyPEM, err := pki.EncodeKey(key)
	if err != nil {
		return nil, err
	}
	return pki.NewCredentials(pki.EncodeCertificate(ca.Cert), pki.EncodeCertificate(cert), keyPEM)
}

// LoadCA loads a CA's private key from the catalog, which is the only place where it is stored.
func LoadCA(ctx context.Context, p *etcd.Session, certPEM string) (*pki.CA, error) {
	return pki.FindCA(certPEM, func(name string) ([]byte, error) { return p.Store.GetSecret(ctx, name) })
}

// Renew signs a new certificate for another server's existing key. It runs on a voter and answers
// the request that Renewer.Run sends. The requester's current certificate may have expired. That is
// accepted because a server remains in the cluster as long as it has a catalog record, even after a
// long downtime.
func (i *Issuer) Renew(ctx context.Context, req *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error) {
	p, err := i.Session()
	if err != nil {
		return nil, err
	}
	was, err := pki.ParseCertificate([]byte(req.GetCertificatePem()))
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("parse current certificate: %w", err))
	}
	who, err := pki.VerifyServerAt(was, was.NotBefore, p.Credentials.Bundle().Trusted...)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	csr, err := x509.ParseCertificateRequest(req.GetCertificateRequest())
	if err != nil || !pki.SamePublicKey(csr.PublicKey, was.PublicKey) {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("certificate request does not match the current certificate's key"))
	}
	s, err := p.Store.Servers.Get(ctx, who.ID)
	if err != nil && !errors.Is(err, catalog.ErrNotFound) {
		return nil, err
	}
	if s.GetCertificateSerial() != who.Serial {
		return nil, connect.NewError(connect.CodePermissionDenied, fmt.Errorf("server %s: %w", who.ID, identity.ErrRemoved))
	}
	ca, err := CurrentCA(ctx, p)
	if err != nil {
		return nil, err
	}
	cert, err := ca.IssueServer(req.GetCertificateRequest(), s, who.Serial, i.Now())
	if err != nil {
		return nil, err
	}
	return &argonv1.RenewCertificateResponse{CertificatePem: string(pki.EncodeCertificate(cert))}, nil
}

// Issuer signs client certificates and renewed server certificates, and rotates the CA.
// All fields are required. It is safe for concurrent use.
type Issuer struct {
	// Session returns the local server's state and etcd clients, or an error if that server is not
	// running.
	Session func() (*etcd.Session, error)
	// Now is the wall clock.
	Now func() time.Time
	Log *slog.Logger
}
