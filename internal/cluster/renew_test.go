package cluster

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestRenewIn(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	const day = 24 * time.Hour
	for _, tt := range []struct{ left, ran, want time.Duration }{
		{90 * day, 0, 60 * day},
		{31 * day, 0, day},
		{30 * day, 0, 0},
		{-day, 0, 0},
		{90*day + time.Minute, 0, 60*day + time.Minute}, // by a clock that is a little ahead
		{9 * 365 * day, time.Hour, 23 * time.Hour},      // from before they were renewed
		{9 * 365 * day, 2 * day, 0},
	} {
		if got := renewIn(now.Add(tt.left), now, tt.ran); got != tt.want {
			t.Errorf("%v left after %v: renewed in %v, want %v", tt.left, tt.ran, got, tt.want)
		}
	}
}

// age stops all servers, and leaves them certificates for their keys that are good for so
// long.
func (w *world) age(left time.Duration) {
	w.t.Helper()
	certificates := map[*testServer][]byte{}
	for _, s := range w.all {
		certificates[s] = s.aged(left)
	}
	for _, s := range w.all {
		s.down()
		if err := s.member.dir.write("server.pem", certificates[s], 0o644); err != nil {
			w.t.Fatal(err)
		}
		s.open()
	}
}

func (s *testServer) aged(left time.Duration) []byte {
	s.w.t.Helper()
	was := s.member.creds.now()
	_, request, err := requestAgain(&was.own)
	if err != nil {
		s.w.t.Fatal(err)
	}
	ca, err := s.member.parts.ca(s.w.t.Context())
	if err != nil {
		s.w.t.Fatal(err)
	}
	rec := &argonv1.Server{Meta: &argonv1.Meta{Id: was.who.ID, Name: s.member.Name()}, Roles: record.AllRoles(), Address: s.options.Address}
	cert, err := ca.issueServer(request, rec, was.who.Serial, time.Now())
	if err != nil {
		s.w.t.Fatal(err)
	}
	cert.NotAfter = time.Now().Add(left)
	der, err := x509.CreateCertificate(rand.Reader, cert, ca.cert, cert.PublicKey, ca.key)
	if err != nil {
		s.w.t.Fatal(err)
	}
	return encodeCertificate(&x509.Certificate{Raw: der})
}

// isFresh waits until a server has a new certificate, and the cluster knows until when.
func (s *testServer) isFresh(asked *testServer) {
	s.w.t.Helper()
	s.w.until("a new certificate of "+s.member.Name(), func() error {
		papers := s.member.creds.now()
		rec, err := asked.member.Store().Servers.Get(s.w.t.Context(), s.member.ID())
		if err != nil {
			return err
		}
		if left := time.Until(papers.who.Expires); left < certificateLife-time.Hour || !rec.GetCertificateExpires().AsTime().Equal(papers.who.Expires) {
			return fmt.Errorf("it is good for %v, and by its record until %v", left, rec.GetCertificateExpires().AsTime())
		}
		if rec.GetCertificateSerial() != papers.who.Serial {
			return errors.New("the record has another server")
		}
		return nil
	})
}

// A voter and a server that does not vote get new certificates in time. What the others
// know of them still holds, and connections that there are go on.
func TestCertificatesAreRenewed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.first(), w.join()
	w.age(certificateLife / 4)
	// Made by a configuration from before, as those of connections are.
	server, client := a.member.ServerTLS(tls.RequireAndVerifyClientCert), b.member.ClientTLS(a.member.ID())
	a.up()
	b.up()
	a.isFresh(a)
	b.isFresh(a)
	var seen Identity
	server.VerifyConnection = func(state tls.ConnectionState) (err error) {
		seen, err = PeerIdentity(state)
		return err
	}
	if err := handshake(t, server, client); err != nil {
		t.Fatal(err)
	}
	if rec, err := b.member.Server(t.Context()); err != nil || seen.Serial != rec.GetCertificateSerial() || !seen.Expires.Equal(b.member.creds.now().who.Expires) {
		t.Errorf("the other one sees %+v, %v", seen, err)
	}
	within := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return server, nil }}
	if err := handshake(t, within, client); err != nil {
		t.Errorf("where the listener's configuration comes from another: %v", err)
	}
	b.works()
	// After a restart it is who it was.
	b.down()
	b.open()
	b.up()
	b.works()
}

// All servers of a cluster were off for so long that no certificate is good.
func TestServersComeBackAfterLong(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b, c, d := w.first(), w.join(), w.join(), w.join()
	w.votes(a, a, b, c)
	w.age(-time.Hour)
	for _, s := range w.all {
		s.serve()
	}
	for _, s := range []*testServer{a, b, c} {
		s.loops.Go(s.join)
	}
	w.until("the voters", func() error {
		if a.member.Store() == nil {
			return errNotYet
		}
		return nil
	})
	d.join()
	for _, s := range w.all {
		s.isFresh(a)
		s.works()
	}
}

// Who is not in the records any more gets nothing, nor who has somebody's certificate
// without its key.
func TestRenewalIsRefused(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.first(), w.join()
	own := b.member.creds.now().own
	_, request, err := requestAgain(&own)
	if err != nil {
		t.Fatal(err)
	}
	_, another, err := newRequest()
	if err != nil {
		t.Fatal(err)
	}
	certificate := string(encodeCertificate(own.Leaf))
	if _, err := a.member.Renew(t.Context(), &argonv1.RenewCertificateRequest{CertificatePem: certificate, CertificateRequest: another}); err == nil {
		t.Error("a certificate for another key")
	}
	rec, err := b.member.Server(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := a.member.Store().Servers.Delete(t.Context(), rec); err != nil {
		t.Fatal(err)
	}
	if _, err := a.member.Renew(t.Context(), &argonv1.RenewCertificateRequest{CertificatePem: certificate, CertificateRequest: request}); !errors.Is(err, ErrRemoved) {
		t.Errorf("a server that was removed: %v", err)
	}
	if err := b.member.renew(t.Context()); !errors.Is(err, ErrRemoved) {
		t.Errorf("a server that was removed asks: %v", err)
	}
}
