package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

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

// goBackTime is how long a daemon keeps a certificate from before there were renewals: an
// older argon does not know its server by a renewed one, and whoever finds a fault in this one
// wants that one back.
const goBackTime = 24 * time.Hour

// renewIn is how long a certificate need not be replaced; 0: it is time to. One that is
// good for longer than any is made for now comes from an older argon, or from a server
// whose clock was ahead. ran is how long this daemon has run.
func renewIn(expires, now time.Time, ran time.Duration) time.Duration {
	left := expires.Sub(now)
	if left > certificateLife+backdate {
		return max(0, goBackTime-ran)
	}
	return max(0, left-certificateLife/3)
}

// KeepCertificate renews this server's certificate in time, and when the authority was
// changed, until ctx ends.
func (m *Member) KeepCertificate(ctx context.Context, view *catalog.View) error {
	p, err := m.running()
	if err != nil {
		return err
	}
	trouble := logLimiter{log: m.opts.Log, about: "this server's certificate can't be renewed; trying again"}
	begun := m.opts.Boottime()
	for failures, told := 0, false; ctx.Err() == nil; {
		changed, now := view.ChangedAmong(catalog.KindServer, catalog.KindCluster), p.creds.now()
		wait := renewIn(now.who.Expires, m.opts.Now(), m.opts.Boottime()-begun)
		st := view.State()
		if now.signer != now.ca() || st != nil && confinedBy(now.own.Leaf) != record.Confined(st.Servers.Get(p.id.ServerID)) {
			wait = 0
		}
		if wait == 0 && st != nil {
			err := m.renew(ctx)
			if err == nil {
				err = m.keepRecord(ctx, p, st) // if it fails, RunVoters does it at the next change
			}
			if !trouble.tell(ctx, err) {
				failures, told = 0, false
				continue
			}
			failures++
			told = told || p.tellUnrenewed(ctx, m.opts.Now(), err)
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
func (p *parts) tellUnrenewed(ctx context.Context, now time.Time, why error) bool {
	ends := p.creds.now().who.Expires
	if ends.Sub(now) >= record.CertificateLate {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return nil == p.store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "server", SubjectId: p.id.ServerID, ServerId: p.id.ServerID,
		SubjectName: p.id.ServerName, Reason: "certificate-not-renewed",
		Message: fmt.Sprintf("its certificate ends at %s and can't be renewed: %v", ends.UTC().Format(time.DateOnly), why),
	})
}

// renew replaces the certificate. What is connected stays so; who connects from now on is
// shown the new one.
func (m *Member) renew(ctx context.Context) error {
	m.mu.Lock()
	creds := m.creds
	m.mu.Unlock()
	next, err := m.certifyAnew(ctx, creds.now())
	if err != nil {
		return err
	}
	// etcd reads the file for each connection.
	if err := m.dir.write("server.pem", encodeCertificate(next.own.Leaf), 0o644); err != nil {
		return err
	}
	creds.present.Store(next)
	m.opts.Log.Info("this server's certificate was renewed", "until", next.who.Expires)
	return nil
}

// renewEnded replaces a certificate that has ended: this server was off for long. Nobody
// lets it in with that one, nor finds it anywhere.
func (m *Member) renewEnded(ctx context.Context, creds *credentials) error {
	ends := creds.now().who.Expires
	if !m.opts.Now().After(ends) {
		return nil
	}
	if err := m.renew(ctx); errors.Is(err, ErrRemoved) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w: the certificate ended at %s, and there is no other yet: %w", ErrClock, ends.UTC().Format(time.RFC3339), err)
	}
	return nil
}

// certifyAnew gets the papers with another certificate for the same key.
func (m *Member) certifyAnew(ctx context.Context, was *papers) (*papers, error) {
	_, request, err := requestAgain(&was.own)
	if err != nil {
		return nil, err
	}
	// Without a leader it may be that this server's etcd is no member any more, and about to end. But it may
	// also be that nobody has a certificate that is good.
	ways := []func(context.Context, *papers, []byte) (*x509.Certificate, error){m.certifySelf, m.askRenewal}
	if m.seat.alone() {
		slices.Reverse(ways)
	}
	cert, err := ways[0](ctx, was, request)
	if err != nil && !errors.Is(err, ErrRemoved) {
		cert, err = ways[1](ctx, was, request)
	}
	if err != nil {
		return nil, err
	}
	return was.with(cert, m.opts.Now())
}

// certifySelf signs with what this server's etcd has. It needs no majority: where all were
// off for long there is none before.
func (m *Member) certifySelf(ctx context.Context, was *papers, request []byte) (*x509.Certificate, error) {
	ca, err := findCA(string(encodeCertificate(was.ca())), func(name string) ([]byte, error) { return m.seat.secret(ctx, name) })
	if err != nil {
		return nil, err
	}
	id := m.about()
	// Only an etcd member can read the CA key, and an etcd member is never confined.
	self := &argonv1.Server{Meta: &argonv1.Meta{Id: id.ServerID, Name: id.ServerName}, Address: id.Address, Roles: []argonv1.Role{record.RoleVote}}
	return ca.issueServer(request, self, was.who.Serial, m.opts.Now())
}

// askRenewal asks the voters, one after the other. They know this server by the certificate
// in the request, not by that of the connection, which may have ended.
func (m *Member) askRenewal(ctx context.Context, was *papers, request []byte) (*x509.Certificate, error) {
	why := errors.New("no voter is known")
	for _, s := range m.anyVoters() {
		cert, err := m.askRenewalOf(ctx, s, was, request)
		if err == nil || errors.Is(err, ErrRemoved) {
			return cert, err
		}
		why = fmt.Errorf("voter %s: %w", s.Name, err)
	}
	return nil, why
}

// anyVoters are those that this server knows, in any order.
func (m *Member) anyVoters() []endpoint {
	voters := slices.DeleteFunc(slices.Clone(m.about().Servers), func(w endpoint) bool { return !w.Votes })
	rand.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	return voters
}

// client is of a server's API, until done is called.
func (w endpoint) client(config *tls.Config) (_ argonv1connect.ClusterServiceClient, done func()) {
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}
	return argonv1connect.NewClusterServiceClient(&http.Client{Transport: transport}, "https://"+w.api()), transport.CloseIdleConnections
}

func (m *Member) askRenewalOf(ctx context.Context, s endpoint, was *papers, request []byte) (*x509.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	config := m.ClientTLS(s.ServerID)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &tls.Certificate{}, nil }
	voter, done := s.client(config)
	defer done()
	res, err := voter.RenewCertificate(ctx,
		connect.NewRequest(&argonv1.RenewCertificateRequest{CertificatePem: string(encodeCertificate(was.own.Leaf)), CertificateRequest: request}))
	if connect.CodeOf(err) == connect.CodePermissionDenied {
		return nil, fmt.Errorf("%w: %w", ErrRemoved, err)
	}
	if err != nil {
		return nil, err
	}
	return parseCertificate([]byte(res.Msg.GetCertificatePem()))
}

// Renew signs a new certificate for another server, for the key that it has: the voter's
// side of KeepCertificate. A certificate that has ended is as good as another:
// while a server is in the records it belongs to the cluster, however long it was off.
func (m *Member) Renew(ctx context.Context, req *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	was, err := parseCertificate([]byte(req.GetCertificatePem()))
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("the present certificate: %w", err))
	}
	who, err := verifyServerAt(was, was.NotBefore, p.creds.now().trusted...)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	csr, err := x509.ParseCertificateRequest(req.GetCertificateRequest())
	if err != nil || !samePublicKey(csr.PublicKey, was.PublicKey) {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("the certificate request is not of the present certificate's key"))
	}
	s, err := p.store.Servers.Get(ctx, who.ID)
	if err != nil && !errors.Is(err, catalog.ErrNotFound) {
		return nil, err
	}
	if s.GetCertificateSerial() != who.Serial {
		return nil, connect.NewError(connect.CodePermissionDenied, fmt.Errorf("server %s: %w", who.ID, ErrRemoved))
	}
	ca, err := p.ca(ctx)
	if err != nil {
		return nil, err
	}
	cert, err := ca.issueServer(req.GetCertificateRequest(), s, who.Serial, m.opts.Now())
	if err != nil {
		return nil, err
	}
	return &argonv1.RenewCertificateResponse{CertificatePem: string(encodeCertificate(cert))}, nil
}
