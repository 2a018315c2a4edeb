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
	// Session returns the session of the running server, or an error if it is not running.
	Session func() (*etcd.Session, error)
	// Identity returns the current contents of server.json.
	Identity func() identity.Server
	// Credentials returns this server's credentials, which exist before it runs.
	Credentials func() *pki.Credentials
	// ClientTLS returns the configuration for a connection to the given server.
	ClientTLS func(serverID string, protocols ...string) *tls.Config
	// UpdateRecord writes the new certificate's expiry and issuer to this server's record.
	UpdateRecord func(context.Context, *etcd.Session, *catalog.State) error
	// Catalog is this server's member of the catalog etcd, from which a voter reads the CA key.
	Catalog *etcd.Member
	Dir     identity.Dir
	// Now is the wall clock.
	Now func() time.Time
	// Boottime is the monotonic clock.
	Boottime func() time.Duration
	Log      *slog.Logger
}

// This file: a server's certificate is replaced in time, for the key that it has. One that
// keeps the catalog signs for itself, the others ask a voter. The new certificate names the
// one that the server joined with, by which its record knows it, so that nobody has to be
// told.

const (
	// renewLook is the longest time between two looks at the certificate.
	renewLook = time.Hour
	// renewTimeout bounds what one voter may take.
	renewTimeout = 10 * time.Second
)

var renewPauses = backoff.Pauses{First: 5 * time.Second, Longest: time.Hour}

// skewGrace is how long after its start a daemon keeps a certificate that seems to be valid for too
// long. The local clock may be behind, and then every new certificate would be renewed at once.
const skewGrace = 24 * time.Hour

// renewIn returns the time until a certificate must be renewed, or 0 if it is due. A certificate that
// outlasts the maximum lifetime indicates clock skew. ran is how long this daemon has run.
func renewIn(expires, now time.Time, ran time.Duration) time.Duration {
	left := expires.Sub(now)
	if left > pki.CertificateLifetime+pki.Backdate {
		return max(0, skewGrace-ran)
	}
	return max(0, left-pki.CertificateLifetime/3)
}

// Run renews this server's certificate in time, and when the authority was
// changed, until ctx ends.
func (r *Renewer) Run(ctx context.Context, view *catalog.View) error {
	p, err := r.Session()
	if err != nil {
		return err
	}
	trouble := loop.ErrorLog{Log: r.Log, Message: "this server's certificate can't be renewed; trying again"}
	begun := r.Boottime()
	for failures, told := 0, false; ctx.Err() == nil; {
		changed, now := view.ChangedAmong(catalog.KindServer, catalog.KindCluster), p.Credentials.Bundle()
		wait := renewIn(now.Identity.Expires, r.Now(), r.Boottime()-begun)
		st := view.State()
		if now.Signer != now.CA() || st != nil && pki.IsConfined(now.Certificate.Leaf) != record.Confined(st.Servers.Get(p.Identity.ServerID)) {
			wait = 0
		}
		if wait == 0 && st != nil {
			err := r.Renew(ctx)
			if err == nil {
				err = r.UpdateRecord(ctx, p, st) // if it fails, Manager.Run does it at the next change
			}
			if !trouble.Report(ctx, err) {
				failures, told = 0, false
				continue
			}
			failures++
			told = told || tellUnrenewed(ctx, p, r.Now(), err)
			_ = renewPauses.Wait(ctx, failures)
			continue
		}
		if wait == 0 { // for the others, whose records change
			wait = renewLook
		}
		t := time.NewTimer(min(wait, renewLook))
		select {
		case <-changed:
		case <-t.C:
		case <-ctx.Done():
		}
		t.Stop()
	}
	return nil
}

// tellUnrenewed makes an event of it once the certificate is about to end, and reports
// whether it did.
func tellUnrenewed(ctx context.Context, p *etcd.Session, now time.Time, why error) bool {
	ends := p.Credentials.Bundle().Identity.Expires
	if ends.Sub(now) >= record.CertificateLate {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	return nil == p.Store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "server", SubjectId: p.Identity.ServerID, ServerId: p.Identity.ServerID,
		SubjectName: p.Identity.ServerName, Reason: "certificate-not-renewed",
		Message: fmt.Sprintf("its certificate ends at %s and can't be renewed: %v", ends.UTC().Format(time.DateOnly), why),
	})
}

// Renew replaces the certificate. What is connected stays so; who connects from now on is
// shown the new one.
func (r *Renewer) Renew(ctx context.Context) error {
	creds := r.Credentials()
	next, err := r.certifyAnew(ctx, creds.Bundle())
	if err != nil {
		return err
	}
	// etcd reads the file for each connection.
	if err := r.Dir.Write("server.pem", pki.EncodeCertificate(next.Certificate.Leaf), 0o644); err != nil {
		return err
	}
	creds.Current.Store(next)
	r.Log.Info("this server's certificate was renewed", "until", next.Identity.Expires)
	return nil
}

// RenewExpired replaces a certificate that has ended: this server was off for long. Nobody
// lets it in with that one, nor finds it anywhere.
func (r *Renewer) RenewExpired(ctx context.Context, creds *pki.Credentials) error {
	ends := creds.Bundle().Identity.Expires
	if !r.Now().After(ends) {
		return nil
	}
	if err := r.Renew(ctx); errors.Is(err, identity.ErrRemoved) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w: the certificate ended at %s, and there is no other yet: %w", ErrClock, ends.UTC().Format(time.RFC3339), err)
	}
	return nil
}

// certifyAnew gets the papers with another certificate for the same key.
func (r *Renewer) certifyAnew(ctx context.Context, was *pki.Bundle) (*pki.Bundle, error) {
	_, request, err := pki.RequestForCertificate(&was.Certificate)
	if err != nil {
		return nil, err
	}
	// Without a leader it may be that this server's etcd is no member any more, and about to end. But it may
	// also be that nobody has a certificate that is good.
	ways := []func(context.Context, *pki.Bundle, []byte) (*x509.Certificate, error){r.certifySelf, r.askRenewal}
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

// certifySelf signs with what this server's etcd has. It needs no majority: where all were
// off for long there is none before.
func (r *Renewer) certifySelf(ctx context.Context, was *pki.Bundle, request []byte) (*x509.Certificate, error) {
	ca, err := pki.FindCA(string(pki.EncodeCertificate(was.CA())), func(name string) ([]byte, error) { return r.Catalog.Secret(ctx, name) })
	if err != nil {
		return nil, err
	}
	id := r.Identity()
	// Only an etcd member can read the CA key, and an etcd member is never confined.
	self := &argonv1.Server{Meta: &argonv1.Meta{Id: id.ServerID, Name: id.ServerName}, Address: id.Address, Roles: []argonv1.Role{record.RoleVote}}
	return ca.IssueServer(request, self, was.Identity.Serial, r.Now())
}

// askRenewal asks the voters, one after the other. They know this server by the certificate
// in the request, not by that of the connection, which may have ended.
func (r *Renewer) askRenewal(ctx context.Context, was *pki.Bundle, request []byte) (*x509.Certificate, error) {
	why := errors.New("no voter is known")
	for _, s := range r.Identity().ShuffledVoters() {
		cert, err := r.askRenewalOf(ctx, s, was, request)
		if err == nil || errors.Is(err, identity.ErrRemoved) {
			return cert, err
		}
		why = fmt.Errorf("voter %s: %w", s.Name, err)
	}
	return nil, why
}

func (r *Renewer) askRenewalOf(ctx context.Context, s identity.Endpoint, was *pki.Bundle, request []byte) (*x509.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	config := r.ClientTLS(s.ServerID)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &tls.Certificate{}, nil }
	voter, done := s.Client(config)
	defer done()
	res, err := voter.RenewCertificate(ctx,
		connect.NewRequest(&argonv1.RenewCertificateRequest{CertificatePem: string(pki.EncodeCertificate(was.Certificate.Leaf)), CertificateRequest: request}))
	if connect.CodeOf(err) == connect.CodePermissionDenied {
		return nil, fmt.Errorf("%w: %w", identity.ErrRemoved, err)
	}
	if err != nil {
		return nil, err
	}
	return pki.ParseCertificate([]byte(res.Msg.GetCertificatePem()))
}

// ErrClock: by this host's clock the server's certificate is not valid.
var ErrClock = errors.New("this host's clock or the server's certificate is wrong")
