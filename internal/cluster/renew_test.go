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
	"github.com/argon-cluster/argon/internal/cluster/certs"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// age stops all servers and gives each of them a new certificate that expires after the given
// duration.
func (w *testCluster) age(left time.Duration) {
	w.t.Helper()
	certificates := map[*testServer][]byte{}
	for _, s := range w.all {
		certificates[s] = s.aged(left)
	}
	for _, s := range w.all {
		s.down()
		if err := s.member.dir.Write("server.pem", certificates[s], 0o644); err != nil {
			w.t.Fatal(err)
		}
		s.open()
	}
}

func (s *testServer) aged(left time.Duration) []byte {
	s.w.t.Helper()
	was := s.member.creds.Bundle()
	_, request, err := pki.RequestForCertificate(&was.Certificate)
	if err != nil {
		s.w.t.Fatal(err)
	}
	ca, err := certs.CurrentCA(s.w.t.Context(), s.member.session)
	if err != nil {
		s.w.t.Fatal(err)
	}
	rec := &argonv1.Server{Meta: &argonv1.Meta{Id: was.Identity.ID, Name: s.member.Name()}, Roles: record.AllRoles(), Address: s.options.Address}
	cert, err := ca.IssueServer(request, rec, was.Identity.Serial, time.Now())
	if err != nil {
		s.w.t.Fatal(err)
	}
	cert.NotAfter = time.Now().Add(left)
	der, err := x509.CreateCertificate(rand.Reader, cert, ca.Cert, cert.PublicKey, ca.Key)
	if err != nil {
		s.w.t.Fatal(err)
	}
	return pki.EncodeCertificate(&x509.Certificate{Raw: der})
}

// waitRenewed waits until the server has a new certificate and its record has the new expiry.
func (s *testServer) waitRenewed(asked *testServer) {
	s.w.t.Helper()
	s.w.until("certificate renewal of "+s.member.Name(), func() error {
		bundle := s.member.creds.Bundle()
		rec, err := asked.member.Store().Servers.Get(s.w.t.Context(), s.member.ID())
		if err != nil {
			return err
		}
		if left := time.Until(bundle.Identity.Expires); left < pki.CertificateLifetime-time.Hour || !rec.GetCertificateExpires().AsTime().Equal(bundle.Identity.Expires) {
			return fmt.Errorf("certificate is valid for %v; recorded expiry is %v", left, rec.GetCertificateExpires().AsTime())
		}
		if rec.GetCertificateSerial() != bundle.Identity.Serial {
			return errors.New("recorded certificate serial differs")
		}
		return nil
	})
}

// A voter and a non-voter renew their certificates before expiry. Their recorded identities stay
// valid, and existing connections keep working.
func TestCertificatesAreRenewed(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	w.age(pki.CertificateLifetime / 4)
	// Create these TLS configurations before the certificates are renewed, as is the case for
	// existing connections.
	server, client := a.member.ServerTLS(tls.RequireAndVerifyClientCert), b.member.ClientTLS(a.member.ID())
	a.up()
	b.up()
	a.waitRenewed(a)
	b.waitRenewed(a)
	var seen pki.Identity
	server.VerifyConnection = func(state tls.ConnectionState) (err error) {
		seen, err = pki.PeerIdentity(state)
		return err
	}
	if err := handshake(t, server, client); err != nil {
		t.Fatal(err)
	}
	if rec, err := b.member.Server(t.Context()); err != nil || seen.Serial != rec.GetCertificateSerial() || !seen.Expires.Equal(b.member.creds.Bundle().Identity.Expires) {
		t.Errorf("peer identity = %+v, %v", seen, err)
	}
	within := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return server, nil }}
	if err := handshake(t, within, client); err != nil {
		t.Errorf("handshake through GetConfigForClient: %v", err)
	}
	b.checkWritable()
	// The server keeps its identity after a restart.
	b.down()
	b.open()
	b.up()
	b.checkWritable()
}

// TestRestartWithExpiredCertificates checks that a cluster restarts after all its servers were off
// for so long that every certificate has expired.
func TestRestartWithExpiredCertificates(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c, d := w.first(), w.join(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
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
		s.waitRenewed(a)
		s.checkWritable()
	}
}

// Certificate renewal is refused for a removed server. It is also refused for a caller that
// presents a certificate but does not have its private key.
func TestRenewalIsRefused(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	own := b.member.creds.Bundle().Certificate
	_, request, err := pki.RequestForCertificate(&own)
	if err != nil {
		t.Fatal(err)
	}
	_, another, err := pki.NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	certificate := string(pki.EncodeCertificate(own.Leaf))
	if _, err := a.member.Issuer.Renew(t.Context(), &argonv1.RenewCertificateRequest{CertificatePem: certificate, CertificateRequest: another}); err == nil {
		t.Error("issued a certificate for another key")
	}
	rec, err := b.member.Server(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := a.member.Store().Servers.Delete(t.Context(), rec); err != nil {
		t.Fatal(err)
	}
	if _, err := a.member.Issuer.Renew(t.Context(), &argonv1.RenewCertificateRequest{CertificatePem: certificate, CertificateRequest: request}); !errors.Is(err, identity.ErrRemoved) {
		t.Errorf("Issuer.Renew for a removed server: %v", err)
	}
	if err := b.member.Renewer.Renew(t.Context()); !errors.Is(err, identity.ErrRemoved) {
		t.Errorf("Renewer.Renew on a removed server: %v", err)
	}
}
