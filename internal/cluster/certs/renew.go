package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Renewer renews this server's own certificate. All fields are required.
type Renewer struct {
	// Session returns the local server's state and etcd clients, or an error if that server is not
	// running.
	Session func() (*etcd.Session, error)
	// Identity returns the current contents of server.json.
	Identity func() identity.Server
	// Credentials returns this server's credentials. Unlike Session, it works before the server is
	// running.
	Credentials func() *pki.Credentials
	// ClientTLS returns the configuration for a connection to the given server.
	ClientTLS func(serverID string, protocols ...string) *tls.Config
	// UpdateRecord writes the new certificate's expiry and issuer to this server's catalog record.
	UpdateRecord func(context.Context, *etcd.Session) error
	// Catalog is this server's member of the catalog etcd, from which a voter reads the CA key.
	Catalog *etcd.Member
	Dir     identity.Dir
	// Now is the wall clock.
	Now func() time.Time
	// Boottime is the monotonic clock.
	Boottime func() time.Duration
	Log      *slog.Logger
}

// This file renews a server's certificate before it expires, keeping the same key. A server that
// stores the catalog signs its own certificate. Any other server asks a voter.
//
// The catalog identifies a server by the serial number of the certificate with which it joined.
// Each renewed certificate includes that original serial number, so other servers need not be told
// about a renewal.

const (
	// renewCheckInterval is the maximum time between checks of the certificate.
	renewCheckInterval = time.Hour
	// renewTimeout is the timeout for a renewal request to one voter.
	renewTimeout = 10 * time.Second
)

var renewPauses = backoff.Exponential{Initial: 5 * time.Second, Max: time.Hour}

// skewGrace delays the renewal of a certificate whose remaining validity exceeds the maximum
// lifetime. The daemon renews such a certificate only after it has run for this long. If the local
// clock is behind, every new certificate appears to be valid for too long. Without the delay, the
// daemon would renew its certificate continuously.
const skewGrace = 24 * time.Hour

// renewIn returns the time until a certificate must be renewed, or 0 if renewal is due. If the
// certificate's remaining validity exceeds the maximum lifetime, renewIn assumes clock skew (see
// skewGrace). The "ran" argument is the daemon's uptime.
func renewIn(expires, now time.Time, ran time.Duration) time.Duration {
	left := expires.Sub(now)
	if left > pki.CertificateLifetime+pki.Backdate {
		return max(0, skewGrace-ran)
	}
	return max(0, left-pki.CertificateLifetime/3)
}

// Run renews this server's certificate before it expires and after a CA change, until ctx is done.
func (r *Renewer) Run(ctx context.Context, view *catalog.View) error {
	p, err := r.Session()
	if err != nil {
		return err
	}
	errLog := loop.ErrorLog{Log: r.Log, Message: "failed to renew server certificate; retrying"}
	started := r.Boottime()
	for failures, warned := 0, false; ctx.Err() == nil; {
		changed, now := view.ChangedAmong(catalog.KindServer, catalog.KindCluster), p.Credentials.Bundle()
		wait := renewIn(now.Identity.Expires, r.Now(), r.Boottime()-started)
		st := view.State()
		if now.Signer != now.CA() ||
			st != nil && pki.IsConfined(now.Certificate.Leaf) != record.Confined(st.Servers.Get(p.Identity.ServerID)) {
			wait = 0
		}
		if wait == 0 && st != nil {
			err := r.Renew(ctx)
			if err == nil {
				err = r.UpdateRecord(ctx, p) // If this fails, Manager.Run updates the record at the next change.
			}
			if !errLog.Report(ctx, err) {
				failures, warned = 0, false
				continue
			}
			failures++
			warned = warned || warnNotRenewed(ctx, p, r.Now(), err)
			_ = renewPauses.Wait(ctx, failures)
			continue
		}
		if wait == 0 { // There is no view yet, so wait for the records to change.
			wait = renewCheckInterval
		}
		select {
		case <-changed:
		case <-time.After(min(wait, renewCheckInterval)):
		case <-ctx.Done():
		}
	}
	return nil
}

// warnNotRenewed records a warning event if the certificate is about to expire, and reports whether
// it did.
func warnNotRenewed(ctx context.Context, p *etcd.Session, now time.Time, why error) bool {
	ends := p.Credentials.Bundle().Identity.Expires
	if ends.Sub(now) >= record.CertificateExpiryWarning {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	return nil == p.Store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "server", SubjectId: p.Identity.ServerID, ServerId: p.Identity.ServerID,
		SubjectName: p.Identity.ServerName, Reason: "certificate-not-renewed",
		Message: fmt.Sprintf("certificate expires on %s and cannot be renewed: %v", ends.UTC().Format(time.DateOnly), why),
	})
}

// Renew replaces the certificate. Existing connections stay open, and new connections use the new
// certificate.
func (r *Renewer) Renew(ctx context.Context) error {
	creds := r.Credentials()
	next, err := r.reissue(ctx, creds.Bundle())
	if err != nil {
		return err
	}
	// Writing the certificate file is enough to update etcd, which rereads the file for each
	// connection.
	if err := r.Dir.Write("server.pem", pki.EncodeCertificate(next.Certificate.Leaf), 0o644); err != nil {
		return err
	}
	creds.Current.Store(next)
	r.Log.Info("renewed server certificate", "until", next.Identity.Expires)
	return nil
}

// RenewExpired renews the certificate if it has expired, as happens after a long downtime. With an
// expired certificate, the server can neither connect to its peers nor be discovered by them.
func (r *Renewer) RenewExpired(ctx context.Context, creds *pki.Credentials) error {
	ends := creds.Bundle().Identity.Expires
	if !r.Now().After(ends) {
		return nil
	}
	if err := r.Renew(ctx); errors.Is(err, identity.ErrRemoved) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w: certificate expired at %s and has not been renewed: %w", ErrClock, ends.UTC().Format(time.RFC3339), err)
	}
	return nil
}

// reissue returns a bundle with a new certificate for the same key.
func (r *Renewer) reissue(ctx context.Context, was *pki.Bundle) (*pki.Bundle, error) {
	_, request, err := pki.RequestForCertificate(&was.Certificate)
	if err != nil {
		return nil, err
	}
	// The certificate is normally signed locally, with a request to the voters as the fallback.
	// Reverse that order if this server's etcd member has no leader, because the member may have
	// been removed and be about to stop. Local signing must remain available, because the
	// certificates of all servers may have expired.
	ways := []func(context.Context, *pki.Bundle, []byte) (*x509.Certificate, error){r.signLocally, r.requestRenewal}
	if r.Catalog.Leaderless() {
		slices.Reverse(ways)
	}
	cert, err := ways[0](ctx, was, request)
	if err != nil && !errors.Is(err, identity.ErrRemoved) {
		cert, err = ways[1](ctx, was, request)
	}
	if err != nil {
		return nil, err
	}
	return was.WithCertificate(cert, r.Now())
}

// signLocally signs the certificate with the CA key from this server's own etcd member. It must
// work without quorum. After a long outage of the whole cluster, the voters cannot form a quorum
// until their certificates are renewed.
func (r *Renewer) signLocally(ctx context.Context, was *pki.Bundle, request []byte) (*x509.Certificate, error) {
	ca, err := pki.FindCA(string(pki.EncodeCertificate(was.CA())), func(name string) ([]byte, error) { return r.Catalog.Secret(ctx, name) })
	if err != nil {
		return nil, err
	}
	id := r.Identity()
	// Issue the certificate with the vote role. This server has read the CA key, so it is an etcd
	// member, and an etcd member is never confined.
	self := &argonv1.Server{
		Meta: &argonv1.Meta{Id: id.ServerID, Name: id.ServerName}, Address: id.Address,
		Roles: []argonv1.Role{record.RoleVote},
	}
	return ca.IssueServer(request, self, was.Identity.Serial, r.Now())
}

// requestRenewal asks each voter in turn to renew this server's certificate. A voter identifies
// this server by the certificate in the request body. It cannot rely on TLS client authentication,
// because the certificate may have expired.
func (r *Renewer) requestRenewal(ctx context.Context, was *pki.Bundle, request []byte) (*x509.Certificate, error) {
	why := errors.New("this server knows no voters to contact")
	for _, s := range r.Identity().ShuffledVoters() {
		cert, err := r.requestRenewalFrom(ctx, s, was, request)
		if err == nil || errors.Is(err, identity.ErrRemoved) {
			return cert, err
		}
		why = fmt.Errorf("voter %s: %w", s.Name, err)
	}
	return nil, why
}

func (r *Renewer) requestRenewalFrom(ctx context.Context, s identity.Endpoint, was *pki.Bundle, request []byte) (*x509.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	config := r.ClientTLS(s.ServerID)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &tls.Certificate{}, nil }
	voter, done := s.Client(config)
	defer done()
	res, err := voter.RenewCertificate(ctx,
		&argonv1.RenewCertificateRequest{CertificatePem: string(pki.EncodeCertificate(was.Certificate.Leaf)), CertificateRequest: request})
	if connect.CodeOf(err) == connect.CodePermissionDenied {
		return nil, fmt.Errorf("%w: %w", identity.ErrRemoved, err)
	}
	if err != nil {
		return nil, err
	}
	return pki.ParseCertificate([]byte(res.GetCertificatePem()))
}

// ErrClock is returned when the server's certificate is not valid according to this host's clock.
var ErrClock = errors.New("this host's clock or the server's certificate is wrong")
